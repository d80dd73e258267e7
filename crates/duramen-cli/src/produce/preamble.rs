//! Decides by the first lines of a CSV file where its header is, and what separates its columns.

use super::cells::{Kind, cells, count, looks_like_names};

/// In order of preference. Decimal commas are usual beside semicolons, and bars within values.
const SEPARATORS: [u8; 4] = *b"\t;,|";

/// How far below a comment its header may be. Each comment looks for it.
const COMMENTS_MAX: usize = 200;

/// Returns the lines that are not blank, each with the position of its start.
pub(super) fn lines(start: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    let mut next = 0;
    let all = start.split(|it| b"\r\n".contains(it)).map(move |line| {
        let position = next;
        next += line.len() + 1;
        (position, line)
    });
    all.filter(|(_, line)| !line.trim_ascii().is_empty())
}

/// Whether the complete lines suffice for all decisions. A stream must not wait for more lines than
/// its first record needs.
pub(super) fn is_enough(start: &[u8], given: Option<u8>) -> bool {
    let end = start.iter().rposition(|it| b"\r\n".contains(it)).unwrap_or(0);
    let mut rest = lines(&start[..end]).map(|(_, line)| line).peekable();
    let mut comments = 0;
    while rest.next_if(|line| line.starts_with(b"#")).is_some() {
        comments += 1;
    }
    let rest: Vec<_> = rest.collect();
    match rest.iter().position(|line| !may_be_title(line, given)) {
        // The last line that looks like a comment may be the header.
        Some(0) if comments > 0 && !is_header(rest[0]) => true,
        Some(header) => rest.len() > header + 1,
        // These are taken for the rows of one column, unless a header has arrived with them.
        None => rest.len() > 1,
    }
}

/// Returns how many of these lines are comments and titles above the header. `given` is the
/// separator, if the user has named one.
pub(super) fn length(lines: &[&[u8]], given: Option<u8>) -> usize {
    let comments = (0..lines.len()).take_while(|at| is_comment(&lines[*at..], given)).count();
    let length = comments + titles(&lines[comments..], given);
    let is_table = |separator| lines.get(length).is_some_and(|it| count(it, separator) > 0);
    if given.is_none_or(is_table) { length } else { 0 }
}

/// Whether the first line is a comment. A header can also start with `#`, so a line of names up to
/// the first one without `#` must contradict that.
fn is_comment(lines: &[&[u8]], given: Option<u8>) -> bool {
    let [line, rest @ ..] = lines else { return false };
    if !line.starts_with(b"#") {
        return false;
    }
    let marked = rest.iter().take(COMMENTS_MAX).take_while(|it| it.starts_with(b"#")).count();
    rest.iter().take(marked + 1).any(|next| contradicts(line, next, given) && is_header(next))
}

/// Whether `next` is no row below the header `line`.
fn contradicts(line: &[u8], next: &[u8], given: Option<u8>) -> bool {
    if !has_closed_quotes(next) {
        return false;
    }
    let own = given.filter(|it| count(line, *it) > 0).or_else(|| separator(line, Some(next)));
    let Some(own) = own else {
        let separators = given.map_or(b"\t;,".to_vec(), |given| vec![given]);
        return separators.into_iter().any(|it| count(without_padding(next), it) > 0);
    };
    let width = count(without_padding(line), own);
    if count(without_padding(next), own) > width {
        return true;
    }
    // Otherwise only a sentence can be told from a header.
    let text = String::from_utf8_lossy(line);
    let has_date = text.split([' ', ',', ';']).any(|word| Kind::of(word) == Kind::Time);
    let is_sentence = line.starts_with(b"# ") && is_punctuation(line, own);
    is_sentence && !next.starts_with(b"#") && (has_date || count(next, own) < width)
}

/// Counts the titles. They are certain only above a line of names with data below it.
fn titles(lines: &[&[u8]], given: Option<u8>) -> usize {
    let titles = lines.iter().take_while(|line| may_be_title(line, given)).count();
    let [header, row, ..] = lines[titles..] else { return 0 };
    let Some(separator) = separator(header, Some(row)) else { return 0 };
    let has_data = cells(row, separator).iter().any(|it| Kind::of(it).is_data());
    let fits = count(header, separator) == count(row, separator);
    // Below the first line, anything but a sentence may be a row of one column.
    let mut others = lines[..titles].iter().skip_while(|line| line.starts_with(b"#")).skip(1);
    let are_titles = others.all(|line| looks_like_sentence(line));
    // The values of one column may contain bars.
    let is_one_column =
        separator == b'|' && !lines.first().is_some_and(|it| looks_like_sentence(it));
    if has_data && fits && are_titles && is_header(header) && !is_one_column { titles } else { 0 }
}

/// Whether a line has one value at most.
fn may_be_title(line: &[u8], given: Option<u8>) -> bool {
    let text = without_padding(line);
    let is_split = given.is_some_and(|it| count(text, it) > 0);
    has_closed_quotes(line) && !is_split && separator(text, None).is_none()
}

/// Removes the separators that spreadsheets add up to the table's width.
fn without_padding(line: &[u8]) -> &[u8] {
    let end = line.iter().rposition(|it| !SEPARATORS.contains(it)).map_or(0, |at| at + 1);
    &line[..end]
}

fn has_closed_quotes(line: &[u8]) -> bool {
    memchr::memchr_iter(b'"', line).count().is_multiple_of(2)
}

fn looks_like_sentence(line: &[u8]) -> bool {
    line.iter().all(|it| SEPARATORS.contains(it)) || line.trim_ascii().contains(&b' ')
}

fn is_header(line: &[u8]) -> bool {
    looks_like_names(&cells(line, separator(line, None).unwrap_or(b',')))
}

/// Whether a space follows each of these characters, as in a sentence.
fn is_punctuation(line: &[u8], separator: u8) -> bool {
    line.split(|it| *it == separator).skip(1).all(|it| it.starts_with(b" "))
}

/// Returns the most likely separator of a header. The first row only decides a tie.
pub(super) fn separator(header: &[u8], row: Option<&[u8]>) -> Option<u8> {
    let rank = |separator: &u8| {
        let found = count(header, *separator);
        let width = |line: &[u8]| count(without_padding(line), *separator);
        let fits = row.is_some_and(|row| width(row) == width(header) && has_closed_quotes(row));
        (found, !is_punctuation(header, *separator), fits)
    };
    SEPARATORS.into_iter().rev().filter(|it| count(header, *it) > 0).max_by_key(rank)
}

/// Returns another character that may be the separator.
pub(super) fn rival(header: &[u8], row: &[u8], separator: u8) -> Option<u8> {
    let fits = |other: u8| count(header, other) > 0 && count(header, other) == count(row, other);
    if count(header, separator) == 0 {
        let found = b",;|:^~\x01\x1f".iter().copied().find(|it| fits(*it));
        return found.or((count(row, b'|') > 0).then_some(b'|'));
    }
    let mut others = SEPARATORS.into_iter().filter(|it| *it != separator && separator != b'\t');
    others.find(|it| fits(*it) && !is_punctuation(header, *it))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn skipped(text: &str) -> usize {
        length(&Vec::from_iter(lines(text.as_bytes()).map(|(_, line)| line)), None)
    }

    #[test]
    fn comments_and_titles_precede_the_header() {
        for (text, expected) in [
            ("# exported 2026-03-04, shop\nid,v\n1,2", 1),
            ("#note\nname,city\nAda,Rome", 1),
            ("# one\n#\n# two\n\nid;v\n1;2", 3),
            ("# one\n# id,v\n1,2", 1),
            ("Orders of March\nid|v\n1|2", 1),
            ("Orders,,\n,,\nid,v,w\n1,2,3", 2),
            ("# one\n# two\nOrders\nAll shops\nid\tv\n1\t2", 4),
            ("Orders\nAll shops\nid\tv\n1\t2", 2),
        ] {
            assert_eq!(skipped(text), expected, "{text}");
        }
    }

    #[test]
    fn possible_header_is_never_skipped() {
        for text in [
            "#,name\n1,Ada",
            "#id,name\nx,Ada\ny,Bob",
            "# name,age\nAda,unknown\nBob,3",
            "#,name\n#1,Ada",
            "#id,name\nx,Ada,\ny,Bob,",
            "#id,note,name\nx,\"two\nlines\",Ada",
            "#user\tgroups\nada\tdev,ops,qa\nbob\tdev",
            "#id,name,\nx,Ada\ny,Bob",
            "# of items,name\n# 1,Ada\n# 2,Bob",
            "# tag\n# a\n# b",
            "# 2026-03-04 sales,region\nhigh,north\nlow,south",
            "#CHROM\tPOS\tID\nchrX\tNA",
            "#tag\nfoo|bar\nbaz",
            "address\nMain Street|Rome\nHigh Street|12",
            "tags\na|b\nc|d",
            "tags\nred\na|b\nc|1",
            "\"id\nof it\",v\n1,2",
            "id,\n1,\n2,",
            "",
        ] {
            assert_eq!(skipped(text), 0, "{text}");
        }
    }

    #[test]
    fn first_row_decides_between_separators() {
        let found = |header: &str, row: &str| separator(header.as_bytes(), Some(row.as_bytes()));
        assert_eq!(found("id,tags|labels", "1,a|b"), Some(b','));
        assert_eq!(found("id;name;price, EUR", "1;Pen;1,50;"), Some(b';'));
        assert_eq!(found("id;price,net", "1;1,5;"), Some(b';'));
        assert_eq!(found("id|a,b", "1|x"), Some(b'|'));
        assert_eq!(found("id|price, net", "1|1,5"), Some(b'|'));
        assert_eq!(found("id;price,net", "1;1,5"), Some(b';'));
        assert_eq!(found("id", "1"), None);
    }

    #[test]
    fn stream_waits_only_for_its_first_record() {
        for start in ["a\n1\n", "a,b\n1,2\n", "#a,b\n1,2\n", "#x\na,b\n1,2\n", "T\na,b\n1,2\n"] {
            assert!(is_enough(start.as_bytes(), None), "{start}");
            assert!(!is_enough(start.trim_end().as_bytes(), None), "{start}");
        }
    }
}
