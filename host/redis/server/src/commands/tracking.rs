//! Client-side caching commands: `CLIENT TRACKING`, `CACHING`, `GETREDIR` and `TRACKINGINFO`.

use super::args::{integer, is};
use super::{Answer, Call, Fail, Reply};
use crate::server::clients::subscriptions::Names;
use crate::server::clients::tracking::{Mode, Tracks};
use crate::server::remote::Event;

/// The options of `CLIENT TRACKING ON`.
#[derive(Default)]
struct Options<'a> {
    redirect: Option<u64>,
    prefixes: Vec<&'a [u8]>,
    is_broadcast: bool,
    opts_in: bool,
    opts_out: bool,
    no_loop: bool,
}

/// `CLIENT TRACKING ON | OFF ...`
///
/// # Errors
/// The options are invalid or conflict with the current mode, or the store does not support tracking.
pub(crate) fn tracking(call: &mut Call<'_>) -> Answer<Reply> {
    let options = options(call)?;
    let mode = call.args[2];
    if is(mode, "off") {
        call.state.clients.tracking.stop(&mut call.client.borrow_mut());
        return Ok(Reply::Ok);
    }
    if !is(mode, "on") {
        return Err(Fail::SYNTAX);
    }

    if !options.is_broadcast && !options.prefixes.is_empty() {
        return Err(Fail::of("ERR PREFIX option requires BCAST mode to be enabled"));
    }

    let mut client = call.client.borrow_mut();
    let old = client.tracks.as_ref().map(|tracks| &tracks.mode);
    if old.is_some_and(|old| matches!(old, Mode::Broadcast(_)) != options.is_broadcast) {
        return Err(Fail::of(
            "ERR You can't switch BCAST mode on/off before disabling tracking for this client, and then re-enabling it \
             with a different mode.",
        ));
    }
    if options.is_broadcast && (options.opts_in || options.opts_out) {
        return Err(Fail::of("ERR OPTIN and OPTOUT are not compatible with BCAST"));
    }
    if options.opts_in && options.opts_out {
        return Err(Fail::of("ERR You can't specify both OPTIN mode and OPTOUT mode"));
    }
    let is_switch = match old {
        Some(Mode::OptIn) => options.opts_out,
        Some(Mode::OptOut) => options.opts_in,
        _ => false,
    };
    if is_switch {
        return Err(Fail::of(
            "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then re-enabling it \
             with a different mode.",
        ));
    }

    let mode = if options.is_broadcast {
        Mode::Broadcast(prefixes(old, &options.prefixes)?)
    } else if options.opts_in {
        Mode::OptIn
    } else if options.opts_out {
        Mode::OptOut
    } else {
        Mode::Read
    };

    let redirect = options.redirect.unwrap_or(0);
    let no_loop = options.no_loop;
    let tracks = Tracks { redirect, is_broken: false, mode, no_loop, is_asked: false };
    call.state.clients.tracking.start(&mut client, tracks);
    call.state.notify_remote(Event::TrackingStarted);
    Ok(Reply::Ok)
}

fn options<'a>(call: &Call<'a>) -> Answer<Options<'a>> {
    let mut options = Options::default();
    let mut rest = &call.args[3..];
    loop {
        rest = match rest {
            [] => return Ok(options),
            [word, id, after @ ..] if is(word, "redirect") => {
                if options.redirect.is_some() {
                    return Err(Fail::of("ERR A client can only redirect to a single other client"));
                }
                let id =
                    u64::try_from(integer(id)?).ok().filter(|id| call.state.clients.by_id.contains_key(id));
                options.redirect =
                    Some(id.ok_or(Fail::of("ERR The client ID you want redirect to does not exist"))?);
                after
            }
            [word, prefix, after @ ..] if is(word, "prefix") => {
                options.prefixes.push(prefix);
                after
            }
            [word, after @ ..] => {
                let flag = match word.to_ascii_lowercase().as_slice() {
                    b"bcast" => &mut options.is_broadcast,
                    b"optin" => &mut options.opts_in,
                    b"optout" => &mut options.opts_out,
                    b"noloop" => &mut options.no_loop,
                    _ => return Err(Fail::SYNTAX),
                };
                *flag = true;
                after
            }
        };
    }
}

/// Checks that the given prefixes overlap neither each other nor those of `old`. Defaults to the empty
/// prefix.
fn prefixes(old: Option<&Mode>, given: &[&[u8]]) -> Answer<Names> {
    let error = |prefix: &[u8], what: &str, other: &[u8]| {
        let [prefix, other] = [prefix, other].map(String::from_utf8_lossy);
        Fail::text(format!(
            "ERR Prefix '{prefix}' overlaps with {what} prefix '{other}'. Prefixes for a single client must not overlap."
        ))
    };
    let mut names = Names::default();
    for prefix in given {
        if let Some(Mode::Broadcast(old)) = old
            && let Some(other) = old.overlapping(prefix)
        {
            return Err(error(prefix, "an existing", other));
        }
        if let Some(first) = names.overlapping(prefix) {
            return Err(error(first, "another provided", prefix));
        }
        names.insert(prefix);
    }
    if given.is_empty() {
        names.insert(b"");
    }
    Ok(names)
}

/// `CLIENT CACHING YES | NO`
///
/// # Errors
/// The argument is invalid or does not match the tracking mode.
pub(crate) fn caching(call: &mut Call<'_>) -> Answer<Reply> {
    let mut client = call.client.borrow_mut();
    let Some(tracks) = client.tracks.as_mut().filter(|t| matches!(t.mode, Mode::OptIn | Mode::OptOut)) else {
        return Err(Fail::of(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
        ));
    };
    let opts_in = matches!(tracks.mode, Mode::OptIn);
    match call.args[2] {
        word if is(word, "yes") && !opts_in => {
            return Err(Fail::of(
                "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.",
            ));
        }
        word if is(word, "no") && opts_in => {
            return Err(Fail::of(
                "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.",
            ));
        }
        word if is(word, "yes") || is(word, "no") => tracks.is_asked = true,
        _ => return Err(Fail::SYNTAX),
    }
    Ok(Reply::Ok)
}

/// `CLIENT GETREDIR`: 0 for none, -1 without tracking.
pub(crate) fn redirect(call: &Call<'_>) -> Reply {
    call.client.borrow().tracks.as_ref().map_or(Reply::Int(-1), |tracks| Reply::count(tracks.redirect))
}

/// `CLIENT TRACKINGINFO`
pub fn info(call: &Call<'_>) -> Reply {
    let client = call.client.borrow();
    let mut flags = Vec::new();
    let mut prefixes = Vec::new();
    match &client.tracks {
        None => flags.push("off"),
        Some(tracks) => {
            flags.push("on");
            match &tracks.mode {
                Mode::Read => {}
                Mode::OptIn => {
                    flags.extend(["optin"].into_iter().chain(tracks.is_asked.then_some("caching-yes")))
                }
                Mode::OptOut => {
                    flags.extend(["optout"].into_iter().chain(tracks.is_asked.then_some("caching-no")))
                }
                Mode::Broadcast(names) => {
                    flags.push("bcast");
                    prefixes.extend(names.iter().map(Reply::bulk));
                }
            }
            if tracks.no_loop {
                flags.push("noloop");
            }
            if tracks.is_broken {
                flags.push("broken_redirect");
            }
        }
    }
    drop(client);

    Reply::Map(vec![
        (Reply::Text("flags"), Reply::Set(flags.into_iter().map(Reply::Text).collect())),
        (Reply::Text("redirect"), redirect(call)),
        (Reply::Text("prefixes"), Reply::Array(prefixes)),
    ])
}
