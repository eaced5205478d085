//! The style sheets and scripts. Their addresses change with their content, so browsers can keep them.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::LazyLock;

use axum::Router;
use axum::http::header;
use axum::routing::get;

use super::{Console, STYLE};

const ASSETS: [(&str, &str); 6] = [
    ("/style.css", STYLE),
    ("/console.js", include_str!("../assets/console.js")),
    ("/refresh.js", include_str!("../assets/refresh.js")),
    ("/charts.js", include_str!("../assets/charts.js")),
    ("/uplot.css", include_str!("../assets/uplot/uPlot.min.css")),
    ("/uplot.js", include_str!("../assets/uplot/uPlot.iife.min.js")),
];

static VERSION: LazyLock<u64> = LazyLock::new(|| {
    let mut hasher = DefaultHasher::new();
    ASSETS.hash(&mut hasher);
    hasher.finish()
});

/// The address under which pages refer to an asset.
pub fn address(path: &str) -> String {
    format!("{path}?v={:x}", *VERSION)
}

pub fn routes() -> Router<Console> {
    ASSETS.into_iter().fold(Router::new(), |router, (path, text)| {
        let kind =
            if path.ends_with(".css") { "text/css; charset=utf-8" } else { "text/javascript; charset=utf-8" };
        let headers = [(header::CONTENT_TYPE, kind), (header::CACHE_CONTROL, "max-age=604800")];
        router.route(path, get(move || async move { (headers, text) }))
    })
}
