//! Chooses the proxy of a request from the environment, as curl does: an empty variable counts as unset, and a
//! malformed one fails the requests that it applies to. So no request goes round its proxy.

use hyper::Uri;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};

use crate::s3::config::Variables;

/// The end of the error for a malformed variable.
pub(in crate::s3) const MALFORMED_PROXY: &str = "is not a proxy's URL";

/// The first variable that is set counts. Each row has a scheme, and then its variables.
const VARIABLES: [(&str, [&str; 5]); 2] = [
    ("http", ["AWS_PROXY_URL", "http_proxy", "HTTP_PROXY", "all_proxy", "ALL_PROXY"]),
    ("https", ["AWS_PROXY_URL", "https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY"]),
];

struct Route {
    scheme: &'static str,
    matcher: Matcher,
    /// The name of the variable, if it is malformed. The matcher then only knows the excluded hosts.
    malformed: Option<&'static str>,
}

pub(in crate::s3) struct Proxies(Vec<Route>);

impl Proxies {
    pub(in crate::s3) fn of(variables: &Variables) -> Self {
        let route = |(scheme, names): (_, [&'static str; 5])| {
            let (name, url) = names.into_iter().find_map(|name| Some((name, variables.get(name)?)))?;
            let excluded = match name {
                "AWS_PROXY_URL" => variables.get("AWS_PROXY_EXCLUDES"),
                _ => variables.get("no_proxy").or_else(|| variables.get("NO_PROXY")),
            };
            let through = |url| Matcher::builder().all(url).no(excluded.unwrap_or_default());
            Some(match through(url).build_strict() {
                Ok(matcher) => Route { scheme, matcher, malformed: None },
                Err(_) => Route { scheme, matcher: through("invalid").build_lossy(), malformed: Some(name) },
            })
        };
        Self(VARIABLES.into_iter().filter_map(route).collect())
    }

    /// `None` for a direct connection. The error omits the variable's value, which may hold a password.
    pub(super) fn intercept(&self, uri: &Uri) -> Result<Option<Intercept>, String> {
        let Some(route) = self.0.iter().find(|route| uri.scheme_str() == Some(route.scheme)) else {
            return Ok(None);
        };
        match (route.matcher.intercept(uri), route.malformed) {
            (Some(_), Some(name)) => Err(format!("{name} {MALFORMED_PROXY}")),
            (proxy, _) => Ok(proxy),
        }
    }
}
