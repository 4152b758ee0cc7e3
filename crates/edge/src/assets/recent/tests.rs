use http::{HeaderMap, HeaderName};
use temps_core::model::ReleaseId;

use super::{Pace, RecentUrls, ServedRequest};

const OLD: ReleaseId = ReleaseId(1);
const NEW: ReleaseId = ReleaseId(2);

fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
    pairs.iter().map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap())).collect()
}

fn visit<'a>(release: ReleaseId, target: &'a str, headers: &'a HeaderMap) -> ServedRequest<'a> {
    ServedRequest { host: "a.test", target, headers, release, minute: 0 }
}

fn total_regressions(recent: &RecentUrls) -> u64 {
    recent.regression_counts().iter().map(|(_, count)| count).sum()
}

#[test]
fn not_found_is_a_regression_only_if_another_release_served_the_url_recently() {
    let (recent, no_headers) = (RecentUrls::default(), HeaderMap::new());
    let (old, new) = (visit(OLD, "/a", &no_headers), visit(NEW, "/a", &no_headers));
    recent.record_served(ServedRequest { minute: u16::MAX, ..old }, Pace::Prompt);
    assert!(recent.record_not_found(ServedRequest { minute: 3, ..new }), "the minute counter wraps");
    assert!(!recent.record_not_found(ServedRequest { minute: 20, ..new }), "the URL was served too long ago");
    assert!(!recent.record_not_found(visit(NEW, "/.env", &no_headers)), "the URL was never served");
    (0..20_000)
        .for_each(|n| recent.record_served(visit(NEW, &format!("/up?{n}"), &no_headers), Pace::Prompt));
    assert!(recent.record_not_found(new), "the entry must survive a flood of other URLs");
    assert!(!recent.record_not_found(old) && !recent.record_not_found(new), "deleted before the deployment");
    recent.record_served(old, Pace::Prompt);
    recent.record_served(new, Pace::Prompt);
    assert!(!recent.record_not_found(new), "deleted after the deployment");
}

#[test]
fn not_found_for_a_different_request_class_is_not_a_regression() {
    let (page, cookie) = (("accept", "text/html"), ("cookie", "session=1"));
    for (served_headers, not_found_headers, is_regression) in [
        (vec![page], vec![page, cookie], true),
        (vec![page, cookie], vec![page], false),
        (vec![page], vec![("accept", "*/*")], false),
        (vec![], vec![("sec-fetch-dest", "script")], false),
    ] {
        let recent_urls = RecentUrls::default();
        recent_urls.record_served(visit(OLD, "/a", &headers(&served_headers)), Pace::Prompt);
        assert_eq!(
            recent_urls.record_not_found(visit(NEW, "/a", &headers(&not_found_headers))),
            is_regression,
            "{served_headers:?} {not_found_headers:?}"
        );
    }
}

#[test]
fn one_removed_page_does_not_count_against_a_release_that_serves_others() {
    let (recent, no_headers) = (RecentUrls::default(), HeaderMap::new());
    let record_404s = |target: &str, times| {
        (0..times).for_each(|_| recent.count_regression(visit(NEW, target, &no_headers)))
    };
    record_404s("/sale", 1);
    assert_eq!(total_regressions(&recent), 1, "the release has served nothing yet");
    recent.record_served(visit(NEW, "/a", &no_headers), Pace::Prompt);
    (0..100).for_each(|n| record_404s(&format!("/sale?page={n}"), 2));
    assert_eq!(total_regressions(&recent), 1);
    record_404s("/b", 30);
    record_404s("/", 300);
    assert_eq!(total_regressions(&recent), 331);
}

#[test]
fn one_client_cannot_make_a_release_that_serves_others_look_broken() {
    let recent_urls = RecentUrls::default();
    let client = |n: u8| headers(&[("x-real-ip", &format!("192.0.2.{n}"))]);
    recent_urls.record_served(visit(NEW, "/a", &client(0)), Pace::Prompt);
    (0..1_000).for_each(|_| recent_urls.count_regression(visit(NEW, "/", &client(1))));
    assert_eq!(total_regressions(&recent_urls), 5);
    (2..102).for_each(|n| recent_urls.count_regression(visit(NEW, "/", &client(n))));
    assert_eq!(total_regressions(&recent_urls), 105);
}
