//! Finds the keys that the user may read, for the commands that give an overview.

use crate::failure::Failure;
use crate::output::print_stderr;
use client::{Client, Error, Range, Scan};

/// Returns the parts of a range that the user may read, in order. Fails if there is no such part.
pub(crate) async fn parts(client: &Client, range: Range) -> Result<Vec<Range>, Failure> {
    let denial = match client.scan(Scan::new(range.clone()).keys_only().limit(1)).await {
        Ok(_) => return Ok(vec![range]),
        Err(denial @ Error::Permission { .. }) => denial,
        Err(error) => return Err(error.into()),
    };
    let mut allowed = Vec::new();
    for role in client.user(client.access_status().await?.own_name).await?.roles {
        allowed.extend(client.role(role).await?.permissions.into_iter().filter(|it| it.read).map(|it| it.range));
    }
    let parts = within(&range, allowed);
    if parts.is_empty() {
        return Err(denial.into());
    }
    print_stderr("only the keys that your roles allow you to read are included");
    Ok(parts)
}

/// Returns the keys that both ranges have.
pub(crate) fn intersection(one: &Range, other: &Range) -> Range {
    let end = [&one.end, &other.end].into_iter().flatten().min().cloned();
    Range { start: (&one.start).max(&other.start).clone(), end }
}

/// Clips ranges, and joins those that overlap or touch.
fn within(range: &Range, allowed: Vec<Range>) -> Vec<Range> {
    let mut parts: Vec<_> = allowed.iter().map(|it| intersection(it, range)).filter(|it| !it.is_empty()).collect();
    parts.sort_by(|one, other| one.start.cmp(&other.start));
    parts.dedup_by(|next, last| {
        let is_joined = last.end.as_ref().is_none_or(|end| *end >= next.start);
        if is_joined {
            last.end = last.end.take().zip(next.end.take()).map(|(one, other)| one.max(other));
        }
        is_joined
    });
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permissions_are_clipped_sorted_and_joined() {
        let allowed = vec![Range::from("x"), Range::between("c", "d"), Range::between("a", "c"), Range::key("b")];
        assert_eq!(within(&Range::all(), allowed.clone()), [Range::between("a", "d"), Range::from("x")]);
        assert_eq!(
            within(&Range::between("b", "y"), allowed.clone()),
            [Range::between("b", "d"), Range::between("x", "y")]
        );
        assert_eq!(within(&Range::prefix("m"), allowed), []);
    }
}
