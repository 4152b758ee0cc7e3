use http::{HeaderMap, HeaderName};
use temps_core::model::ReleaseId;

use super::{RecentUrls, Visit};

const OLD: ReleaseId = ReleaseId(1);
const NEW: ReleaseId = ReleaseId(2);

fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
    pairs.iter().map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap())).collect()
}

fn visit<'a>(release: ReleaseId, target: &'a str, headers: &'a HeaderMap) -> Visit<'a> {
    Visit { host: "a.test", target, headers, release, minute: 0 }
}

fn regressed(recent: &RecentUrls) -> u64 {
    recent.regressed().iter().map(|(_, count)| count).sum()
}

#[test]
fn only_what_another_release_served_recently_is_lost() {
    let (recent, none) = (RecentUrls::default(), HeaderMap::new());
    let (old, new) = (visit(OLD, "/a", &none), visit(NEW, "/a", &none));
    recent.served(Visit { minute: u16::MAX, ..old });
    assert!(recent.not_found(Visit { minute: 3, ..new }), "the minute counter wraps");
    assert!(!recent.not_found(Visit { minute: 20, ..new }), "too long ago");
    assert!(!recent.not_found(visit(NEW, "/.env", &none)), "a scanner");
    (0..20_000).for_each(|n| recent.served(visit(NEW, &format!("/up?{n}"), &none)));
    assert!(recent.not_found(new), "after a flood of other URLs");
    assert!(!recent.not_found(old) && !recent.not_found(new), "deleted before");
    recent.served(old);
    recent.served(new);
    assert!(!recent.not_found(new), "deleted afterwards");
}

#[test]
fn a_different_kind_of_request_may_get_404() {
    let (page, cookie) = (("accept", "text/html"), ("cookie", "session=1"));
    for (before, after, is_lost) in [
        (vec![page], vec![page, cookie], true),
        (vec![page, cookie], vec![page], false),
        (vec![page], vec![("accept", "*/*")], false),
        (vec![], vec![("sec-fetch-dest", "script")], false),
    ] {
        let recent = RecentUrls::default();
        recent.served(visit(OLD, "/a", &headers(&before)));
        assert_eq!(recent.not_found(visit(NEW, "/a", &headers(&after))), is_lost, "{before:?} {after:?}");
    }
}

#[test]
fn one_removed_page_does_not_count_against_a_release_that_serves_others() {
    let (recent, none) = (RecentUrls::default(), HeaderMap::new());
    let lose = |target: &str, times| (0..times).for_each(|_| recent.lose(visit(NEW, target, &none)));
    lose("/sale", 1);
    assert_eq!(regressed(&recent), 1, "it has served nothing");
    recent.served(visit(NEW, "/a", &none));
    (0..100).for_each(|n| lose(&format!("/sale?page={n}"), 2));
    assert_eq!(regressed(&recent), 1);
    lose("/b", 30);
    lose("/", 300);
    assert_eq!(regressed(&recent), 331);
}

#[test]
fn one_client_cannot_make_a_release_that_serves_others_look_broken() {
    let recent = RecentUrls::default();
    let client = |n: u8| headers(&[("x-real-ip", &format!("192.0.2.{n}"))]);
    recent.served(visit(NEW, "/a", &client(0)));
    (0..1_000).for_each(|_| recent.lose(visit(NEW, "/", &client(1))));
    assert_eq!(regressed(&recent), 5);
    (2..102).for_each(|n| recent.lose(visit(NEW, "/", &client(n))));
    assert_eq!(regressed(&recent), 105);
}
