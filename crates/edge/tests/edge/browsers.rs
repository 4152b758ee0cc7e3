//! Which release and instance a browser gets, and the cookies for that.

use std::collections::{BTreeMap, BTreeSet};

use temps_core::model::ReleaseId;

use crate::support::{Answer, App, Authority, Client, Edge, Plan, choice, route_of, table, target};

async fn visit(edge: &Edge, path: &str, headers: &str) -> Answer {
    let mut client = Client::connect(edge.http).await;
    client.send(format!("GET {path} HTTP/1.1\r\nHost: a.test\r\n{headers}\r\n")).await;
    client.answer().await
}

fn cookies(answer: &Answer) -> Vec<&str> {
    let lines = answer.headers.iter().filter(|(name, _)| name == "set-cookie");
    lines.filter_map(|(_, line)| line.split(';').next()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_browser_changes_its_release_once_in_a_deployment_and_once_in_a_rollback() {
    let authority = Authority::new();
    let (one, two) = (Plan::node(1).start(&authority).await, Plan::node(2).start(&authority).await);
    let (old, new) = (App::start("old").await, App::start("new").await);
    let mut seen = vec![Vec::new(); 60];
    let shares = [(3, 0), (3, 1), (2, 1), (2, 2), (1, 3), (0, 3), (1, 3), (2, 1), (3, 0)];
    for (index, (old_weight, new_weight)) in (1..).zip(shares) {
        let choices = || vec![choice(1, 1, old_weight), choice(2, 2, new_weight)];
        one.serve(index, table(choices(), vec![target(1, 1, &old)], &[&two])).await;
        two.serve(index, table(choices(), vec![target(2, 2, &new)], &[&one])).await;
        for (n, seen) in seen.iter_mut().enumerate() {
            for edge in [&one, &two] {
                let answer = visit(edge, "/", &format!("User-Agent: Mozilla/5.0 ({n})\r\n")).await;
                assert_eq!(cookies(&answer), [""; 0]);
                seen.push(answer.text());
            }
        }
        if old_weight == new_weight {
            let on_new =
                seen.iter().filter(|seen| seen.last().is_some_and(|last| last.contains("new"))).count();
            assert!((18..=42).contains(&on_new), "{on_new} of 60 browsers at a share of a half");
        }
    }
    for mut seen in seen {
        seen.dedup();
        assert_eq!(seen.len(), 3, "{seen:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn scaling_up_moves_no_client_and_one_that_loses_its_instance_gets_the_incoming_release() {
    let authority = Authority::new();
    let (far, near) = (Plan::node(1).start(&authority).await, Plan::node(2).start(&authority).await);
    let mut apps = Vec::new();
    for name in ["a", "b", "c", "d", "new"] {
        apps.push(App::start(name).await);
    }
    let serve = async |index, on_far: &[(u64, u64)], on_near: &[(u64, u64)]| {
        let mut weights = BTreeMap::<_, u32>::new();
        for (node, instances) in [(1, on_far), (2, on_near)] {
            instances.iter().for_each(|(_, release)| *weights.entry((*release, node)).or_default() += 1);
        }
        for (edge, instances, peer) in [(&far, on_far, &near), (&near, on_near, &far)] {
            let choices = weights.iter().map(|((release, node), weight)| choice(*release, *node, *weight));
            let local = instances.iter().map(|(id, release)| target(*id, *release, &apps[*id as usize]));
            let mut table = table(choices.collect(), local.collect(), &[peer]);
            route_of(&mut table).options.affinity = true;
            route_of(&mut table).incoming = Some(ReleaseId(2));
            edge.serve(index, table).await;
        }
    };
    serve(1, &[(0, 1)], &[(1, 1)]).await;
    let mut clients = Vec::new();
    for _ in 0..40 {
        let first = visit(&far, "/", "").await;
        clients.push((format!("Cookie: {}\r\n", cookies(&first).join("; ")), first.text()));
    }
    let instances: BTreeSet<_> = clients.iter().map(|(_, instance)| instance.clone()).collect();
    assert_eq!(instances.len(), 2);

    serve(2, &[(0, 1), (2, 1)], &[(1, 1), (3, 1)]).await;
    for (edge, (cookie, instance)) in
        [&far, &near].into_iter().flat_map(|e| clients.iter().map(move |c| (e, c)))
    {
        let again = visit(edge, "/", cookie).await;
        assert_eq!((&again.text(), cookies(&again)), (instance, vec![]));
    }

    serve(3, &[(4, 2)], &[(1, 1), (3, 1)]).await;
    let first = instances.first().unwrap();
    for (cookie, instance) in &clients {
        let now = visit(&near, "/", cookie).await.text();
        assert!(
            if instance == first { now.contains("new") } else { now == *instance },
            "{instance}, then {now}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_cookie_is_added_to_what_a_shared_cache_may_store() {
    let edge = Edge::single().await;
    let app = App::script("a", |mut conversation| async move {
        while let Some(head) = conversation.head().await {
            conversation.answer(&format!("200 OK\r\n{}", head.one("x-reply").unwrap()), "").await;
        }
    })
    .await;
    let mut table = table(vec![choice(1, 1, 1)], vec![target(1, 1, &app)], &[]);
    route_of(&mut table).options.affinity = true;
    edge.serve(1, table).await;
    for (reply, count, cache_control) in [
        ("Cache-Control: public, max-age=0", 0, Some("public, max-age=0")),
        ("Cache-Control: S-Maxage=60", 0, Some("S-Maxage=60")),
        ("Expires: Thu, 01 Jan 2099 00:00:00 GMT", 0, None),
        ("CDN-Cache-Control: max-age=60", 0, None),
        ("Cache-Control: private, max-age=60", 2, Some("private, max-age=60")),
        ("Cache-Control: no-store", 2, Some("no-store")),
        ("Cache-Control: no-cache", 2, Some("private, no-cache")),
        ("X-Other: 1", 2, Some("private")),
    ] {
        let answer = visit(&edge, "/", &format!("X-Reply: {reply}\r\n")).await;
        assert_eq!(
            (cookies(&answer).len(), answer.header("cache-control")),
            (count, cache_control),
            "{reply}"
        );
    }
}
