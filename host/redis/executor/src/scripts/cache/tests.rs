use super::*;

const LIMIT: usize = 1 << 20;

fn small_cache() -> ScriptCache {
    ScriptCache { bytes_max: LIMIT, ..ScriptCache::default() }
}

/// A script of 1 KB whose code is larger than its text.
fn body(number: usize) -> Vec<u8> {
    format!("local a = {number} {}return a", "a = a + 1 ".repeat(100)).into_bytes()
}

fn can_run(cache: &mut ScriptCache, number: usize) -> bool {
    matches!(cache.function(&sha1::name_of(&body(number))), Ok(Some((Value::Function(_), _))))
}

#[test]
fn evals_stay_within_the_byte_limits_and_spare_a_deferred_script() {
    let mut cache = small_cache();
    let deferred = cache.code_of("eval", &body(0), &Libraries::default());
    for number in 1..1000 {
        cache.load_for_eval(&body(number)).expect("a script");
        assert!(cache.contents.text_bytes() <= LIMIT / 4);
        assert!(cache.contents.heap_bytes() <= LIMIT / 2 + (16 << 10));
    }
    assert_eq!([0, 1, 999].map(|number| can_run(&mut cache, number)), [true, false, true]);
    drop(deferred);
    (1..1000).for_each(|number| drop(cache.load_for_eval(&body(number))));
    assert!(!can_run(&mut cache, 0));
}

#[test]
fn load_into_a_full_cache_is_refused_and_earlier_scripts_still_run() {
    let mut cache = small_cache();
    let loaded = (0..1000).take_while(|number| cache.load(&body(*number)).is_ok()).count();
    assert!((700..800).contains(&loaded), "{loaded}");
    assert!(cache.load(&body(loaded)).is_err_and(|fail| fail.line().starts_with("OOM loaded scripts")));
    assert!(cache.load(&body(0)).is_ok() && cache.load_for_eval(&body(loaded)).is_ok());
    assert!((0..=loaded).all(|number| can_run(&mut cache, number)));
    assert!(cache.contents.heap_bytes() < LIMIT);
}

#[test]
fn gateway_evicts_stored_scripts_unless_they_are_pinned() {
    let mut cache = small_cache();
    let _pinned = cache.load_stored(&body(0));
    (1..1000).for_each(|number| drop(cache.load_stored(&body(number))));
    assert!(cache.contents.text_bytes() <= LIMIT);
    assert_eq!([0, 1, 999].map(|number| can_run(&mut cache, number)), [true, false, true]);
}

#[test]
fn worker_keeps_an_oversized_batch_until_it_is_trimmed() {
    let mut cache = small_cache();
    let code = (0..600).map(body).map(|text| Code { sha1: Some(sha1::name_of(&text)), text: text.into() });
    cache.install(&code.collect::<Vec<_>>(), &mut Libraries::default()).expect("scripts");
    assert!((0..600).all(|number| can_run(&mut cache, number)));
    cache.trim();
    assert_eq!(cache.usage(), (0, 0, 0));
}

#[test]
fn compiling_while_a_script_is_paused_keeps_functions_distinct() {
    let mut cache = small_cache();
    let first = cache.load(&body(0)).expect("a script");
    let paused = cache.take().expect("an interpreter");
    let second = cache.load_for_eval(&body(1)).expect("a script");
    cache.put_back(paused);
    let [first, second] = [first, second].map(|name| cache.function(&name).ok().flatten());
    assert!(
        matches!((first, second), (Some((Value::Function(a), _)), Some((Value::Function(b), _))) if a != b)
    );
}

#[test]
fn unstage_rolls_back_loads_and_a_flush() {
    let mut cache = ScriptCache::default();
    let name = cache.load(&body(0)).expect("a script");
    cache.stage_load(&body(1)).expect("a script");
    cache.stage_flush();
    let staged = cache.stage_load(&body(2)).expect("a script");
    assert_eq!(cache.contents.names.values().collect::<Vec<_>>(), [&staged]);
    cache.unstage();
    assert_eq!(cache.contents.names.values().collect::<Vec<_>>(), [&name]);
    assert!(cache.find(&name.to_ascii_uppercase()).is_some());
    assert_eq!([0, 1, 2].map(|number| can_run(&mut cache, number)), [true, false, false]);
}

#[test]
fn libraries_exceed_a_limit_by_live_code_but_not_by_replaced_code() {
    let library = |name: usize, version: usize| {
        let text = "x".repeat(LIMIT / 16);
        format!(
            "#!lua name=l{name}\nredis.register_function('f{name}', function() return '{version}{text}' end)"
        )
    };
    let mut libraries = Libraries::default();
    (0..20).for_each(|version| drop(libraries.load(library(0, version).as_bytes(), true)));
    assert!(!libraries.exceed(LIMIT));
    (1..8).for_each(|name| drop(libraries.load(library(name, name).as_bytes(), true)));
    assert!(libraries.exceed(LIMIT));
}
