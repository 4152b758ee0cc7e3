//! Decides whether two names are probably meant to be the same one.

use super::is_valid_name;

/// The usual spellings of the usual environments. Nobody has two environments from one row on purpose.
const SPELLINGS: [&[&str]; 4] = [
    &["production", "prod", "prd"],
    &["staging", "stage", "stag", "stg"],
    &["development", "develop", "devel", "dev"],
    &["testing", "test"],
];

/// Returns the entry of `candidates` that is most similar to `word`, or `None` if no entry is similar enough.
/// It is generous, and so only good for a suggestion about a word that is known to be wrong.
#[must_use]
pub fn closest_match<'a>(word: &str, candidates: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    const MAX_COMPARED_BYTES: usize = 64;
    let distance = |candidate: &&str| strsim::damerau_levenshtein(word, candidate);
    let max_distance = 1 + word.chars().count() / 3;
    // Skip long words, because the cost of an edit distance grows with the product of the lengths.
    candidates
        .filter(|candidate| word.len().max(candidate.len()) <= MAX_COMPARED_BYTES)
        .min_by_key(distance)
        .filter(|candidate| distance(candidate) <= max_distance)
}

/// Whether two names differ only in their dashes, or in the spelling of one word. Names with different numbers are
/// siblings.
#[must_use]
pub fn is_near_miss(a: &str, b: &str) -> bool {
    if a == b || !is_valid_name(a) || !is_valid_name(b) || !numbers(a).eq(numbers(b)) {
        return false;
    }
    if a.split('-').count() != b.split('-').count() {
        return a.replace('-', "") == b.replace('-', "");
    }
    let mut differences = a.split('-').zip(b.split('-')).filter(|(a, b)| a != b);
    differences.next().is_some_and(|(a, b)| differences.next().is_none() && is_same_word(a, b))
}

/// Returns the numbers at the start and the end of each word. A digit between letters may be a typo.
fn numbers(name: &str) -> impl Iterator<Item = &str> {
    let ends = name.split('-').flat_map(|word| {
        let mut runs = word.split(|c: char| !c.is_ascii_digit());
        [runs.next(), runs.next_back()]
    });
    ends.flatten().filter(|number| !number.is_empty())
}

/// The shorter two words are, the more alike they must be, because short words resemble each other by chance.
fn is_same_word(a: &str, b: &str) -> bool {
    if SPELLINGS.iter().any(|row| row.contains(&a) && row.contains(&b)) {
        return true;
    }
    if a.len().abs_diff(b.len()) > 2 || matches!((a, b), ("review", "preview") | ("preview", "review")) {
        return false;
    }
    let length = a.len().max(b.len());
    // A typo is rarely in the first letter, where many real words differ: `log` and `blog`, `importer` and `exporter`.
    let starts_alike = a.bytes().next() == b.bytes().next();
    match strsim::osa_distance(a, b) {
        1 if strsim::hamming(a, b) == Ok(2) => length >= 3,
        1 => length >= if starts_alike { 4 } else { 7 },
        2 => length >= 9 && starts_alike,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::is_near_miss;

    fn assert_pairs(pairs: &str, expected: bool) {
        for (a, b) in pairs.split_whitespace().map(|pair| pair.split_once('/').unwrap()) {
            assert_eq!([is_near_miss(a, b), is_near_miss(b, a)], [expected; 2], "{a} and {b}");
        }
    }

    #[test]
    fn recognises_typos_and_other_spellings() {
        assert_pairs(
            "stagin/staging stagign/staging stagging/staging taging/staging stage/staging stg/staging
             producton/production prodution/production porduction/production prodcuton/production
             pr0duction/production roduction/production prod/production prd/prod previews/preview
             preveiw/preview dev/development dve/dev test/testing
             shopp/shop shp/shop hsop/shop shopx/shop shoo/shop shops/shop aip/api apii/api
             myapp/my-app my-ap-p/my-app review7/review-7 reveiw-7/review-7 shop-admn/shop-admin
             shop-prod/shop-production",
            true,
        );
    }

    #[test]
    fn leaves_siblings_alone() {
        assert_pairs(
            "shop/shop review-7/review-8 review-7/review-77 review-1-1/review-11 pr-12/pr-21 web/web2 web1/web2
             staging/staging2 staging/staging-2 shop-v1/shop-v2 2024-report/2025-report review-3fa9/review-3fa1
             api/app api/ai web/www cms/crm qa/uat a/b k3s/k8s dev/demo test/rest beta/meta log/blog auth/oauth
             blog/shop docs/dev shop-eu/shop-us shop-eu/shop-es shop-de/shop-dk shop-a/shop-b shop-api/shop-app
             shop/shop-db shop/shop-admin shop/workshop eu-west/eu-east frontend/backend importer/exporter
             internal/external encoder/decoder reader/leader client-a/client-b dev-anna/dev-hanna blue/green
             review/preview preprod/prod preproduction/production production/production-eu staging/testing
             product/production",
            false,
        );
    }
}
