"""Draws bar charts side by side, up to three in a row."""

from collections.abc import Mapping, Sequence
from html import escape

WIDTH, LEFT, TOP, ROW_HEIGHT, LABEL_WIDTH, COLUMNS_MAX = 796, 110, 60, 26, 60, 3
BLUE, GRAY = "#0969da", "#9aa4af"
PART_COLORS = [BLUE, GRAY, "#d4760a", "#8250df"]
# The parts of each bar, by its label.
Panel = Mapping[str, Sequence[float]]


def bars(panels: Mapping[str, Panel], parts: Sequence[str] = (), has_one_scale: bool = False) -> str:
    """A panel's name has its title and its subtitle, separated by a semicolon. `parts` names the parts of each bar."""
    labels = list(dict.fromkeys(label for panel in panels.values() for label in panel))
    columns, row_height = min(len(panels), COLUMNS_MAX), TOP + ROW_HEIGHT * len(labels)
    panel_width, bottom = (WIDTH - LEFT) // columns, row_height * -(-len(panels) // columns)
    height, shapes = bottom + (44 if parts else 10), []
    for number, (name, panel) in enumerate(panels.items()):
        x, top = LEFT + number % columns * panel_width, number // columns * row_height
        title, subtitle = name.split("; ")
        shapes += [text(x, top + 26, title, ' font-weight="bold"'), text(x, top + 44, subtitle, ' fill="#59636e"')]
        longest = max(sum(bar) for it in (panels.values() if has_one_scale else [panel]) for bar in it.values())
        scale = (panel_width - LABEL_WIDTH) / (longest or 1)
        for row, label in enumerate(labels):
            y, end = top + TOP + row * ROW_HEIGHT, x
            shapes += [text(16, y + 14, label)] if x == LEFT else []
            colors = [GRAY] if "Pinion" in labels and label != "Pinion" else PART_COLORS
            for value, color in zip(panel.get(label, ()), colors, strict=False):
                shapes.append(box(end, y, round(value * scale), color))
                end += round(value * scale)
            shapes += [text(end + 6, y + 14, figure(sum(panel[label])))] if label in panel else []
    for number, (part, color) in enumerate(zip(parts, PART_COLORS, strict=False)):
        shapes += [box(LEFT + number * 120, bottom + 10, 18, color), text(LEFT + number * 120 + 24, bottom + 24, part)]
    frame = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"',
        ' font-family="Helvetica, Arial, sans-serif" font-size="13" fill="#1f2328">',
        f'<rect x="0.5" y="0.5" width="{WIDTH - 1}" height="{height - 1}" rx="8" fill="#f6f8fa" stroke="#d1d9e0"/>',
    ]
    return "\n".join([*frame, *shapes, "</svg>\n"])


def figure(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def box(x: int, y: int, width: int, color: str) -> str:
    return f'<rect x="{x}" y="{y}" width="{width}" height="18" fill="{color}"/>'


def text(x: int, y: int, content: str, style: str = "") -> str:
    return f'<text x="{x}" y="{y}"{style}>{escape(content)}</text>'
