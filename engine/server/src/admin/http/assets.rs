//! The dashboard's files, which are built into the binary.

macro_rules! files {
    ($($name:literal,)+) => { &[$(($name, include_str!(concat!("dashboard/", $name))),)+] };
}

const FILES: &[(&str, &str)] = files![
    "advice.js",
    "api.js",
    "charts.js",
    "cluster.js",
    "commands.js",
    "cores.js",
    "dom.js",
    "facts.js",
    "format.js",
    "heatmap.js",
    "icon.svg",
    "index.html",
    "keys.js",
    "late.js",
    "main.js",
    "overview.js",
    "panels.css",
    "style.css",
    "types.js",
    "verdict.js",
];

/// The content type and the text of a file.
pub(super) fn find(name: &str) -> Option<(&'static str, &'static str)> {
    let (_, text) = FILES.iter().find(|(known, _)| *known == name)?;
    let kind = match name.rsplit_once('.')?.1 {
        "html" => "text/html; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "js" => "text/javascript; charset=utf-8",
        "svg" => "image/svg+xml",
        _ => return None,
    };
    Some((kind, text))
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_file_of_the_dashboard_is_served() {
        for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src/admin/http/dashboard")).unwrap() {
            let name = file.unwrap().file_name().into_string().unwrap();
            assert!(super::find(&name).is_some(), "{name}");
        }
    }
}
