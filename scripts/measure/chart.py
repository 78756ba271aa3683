"""Draws bar charts side by side, with one row per server."""

from html import escape

WIDTH, LEFT, TOP, ROW_HEIGHT, LABEL_WIDTH = 796, 110, 60, 26, 60


def bars(panels: dict[str, dict[str, float]]) -> str:
    """A panel's name has its title and its subtitle, separated by a semicolon."""
    servers = list(dict.fromkeys(server for values in panels.values() for server in values))
    height, panel_width = TOP + ROW_HEIGHT * len(servers) + 10, (WIDTH - LEFT) // len(panels)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"',
        ' font-family="Helvetica, Arial, sans-serif" font-size="13" fill="#1f2328">',
        f'<rect x="0.5" y="0.5" width="{WIDTH - 1}" height="{height - 1}" rx="8" fill="#f6f8fa" stroke="#d1d9e0"/>',
        *(text(16, TOP + row * ROW_HEIGHT + 14, server) for row, server in enumerate(servers)),
    ]
    for column, (name, values) in enumerate(panels.items()):
        x, (title, subtitle) = LEFT + column * panel_width, name.split("; ")
        parts += [text(x, 26, title, ' font-weight="bold"'), text(x, 44, subtitle, ' fill="#59636e"')]
        for server, value in values.items():
            y, color = TOP + servers.index(server) * ROW_HEIGHT, "#0969da" if server == "Pinion" else "#9aa4af"
            width = round(value / max(values.values()) * (panel_width - LABEL_WIDTH))
            parts.append(f'<rect x="{x}" y="{y}" width="{width}" height="18" fill="{color}"/>')
            parts.append(text(x + width + 6, y + 14, f"{value:.3g}"))
    return "\n".join([*parts, "</svg>\n"])


def text(x: int, y: int, content: str, style: str = "") -> str:
    return f'<text x="{x}" y="{y}"{style}>{escape(content)}</text>'
