//! The `runtime` setting: the I/O backend of the cores.

use cache::config::{InvalidValue, Kind};

/// The I/O backends that this binary was built with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Runtime {
    /// io_uring, or epoll if io_uring is unavailable.
    Auto,
    /// io_uring.
    Uring,
    /// epoll.
    Epoll,
    /// glommio's executor.
    Glommio,
}

/// `auto`, `uring`, `epoll` or `glommio`.
pub(super) struct RuntimeName;

impl Kind for RuntimeName {
    type Value = Runtime;

    fn parse(&self, text: &str) -> Result<Runtime, InvalidValue> {
        match text.to_ascii_lowercase().as_str() {
            "auto" => Ok(Runtime::Auto),
            "uring" => Ok(Runtime::Uring),
            "epoll" => Ok(Runtime::Epoll),
            "glommio" if cfg!(feature = "glommio") => Ok(Runtime::Glommio),
            "glommio" => Err(InvalidValue::new(
                "this binary was built without glommio",
                "build it with cargo build --release --features glommio",
            )),
            _ => Err(InvalidValue::new("argument(s) must be one of the following: auto, uring, epoll, glommio", "")),
        }
    }

    fn show(&self, value: &Runtime) -> String {
        match value {
            Runtime::Auto => "auto".into(),
            Runtime::Uring => "uring".into(),
            Runtime::Epoll => "epoll".into(),
            Runtime::Glommio => "glommio".into(),
        }
    }

    fn placeholder(&self) -> &'static str {
        "auto|uring|epoll|glommio"
    }

    fn example(&self) -> String {
        "epoll".into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_compiled_in_runtimes_are_accepted() {
        let shown = |text| RuntimeName.parse(text).map(|value| RuntimeName.show(&value));
        assert_eq!(shown("URING").as_deref(), Ok("uring"));
        assert_eq!(shown("epoll").as_deref(), Ok("epoll"));
        match cfg!(feature = "glommio") {
            true => assert_eq!(shown("glommio").as_deref(), Ok("glommio")),
            false => assert!(shown("glommio").unwrap_err().hint.contains("--features glommio")),
        }
        assert!(shown("tokio").is_err());
    }
}
