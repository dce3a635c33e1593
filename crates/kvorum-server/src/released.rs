//! Released names that the program no longer uses. Each keeps working at its old path.

use kvorum_api::options::ServeOptions;

use crate::runtime::{ServeError, serve_and_notify};

/// The former name of [`serve_and_notify`].
#[deprecated = "use `serve_and_notify`"]
pub fn serve_and_tell(
    options: ServeOptions,
    stop: impl Future<Output = ()> + Send + 'static,
    served: impl FnOnce(),
) -> Result<(), ServeError> {
    serve_and_notify(options, stop, served)
}
