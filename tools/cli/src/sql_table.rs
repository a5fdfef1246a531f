//! [`RowTable`]: lines up the rows of a query, which arrive over time.

/// A column is padded to its widest value so far, up to this width.
const WIDTH_MAX: usize = 40;

#[derive(Default)]
pub(crate) struct RowTable {
    widths: Vec<usize>,
    /// Whether the first lines have fixed the widths.
    is_fixed: bool,
    is_endless: bool,
}

impl RowTable {
    /// A table for a push query with columns of these types. Its rows keep coming, so its columns leave room for them and
    /// never move. A value that is too wide continues on the next line.
    pub(crate) fn endless<'a>(types: impl Iterator<Item = &'a str>) -> RowTable {
        let width = |ty| match ty {
            "BOOLEAN" | "INTEGER" | "DATE" | "TIME" => 12,
            _ => 24,
        };
        RowTable {
            widths: types.map(width).collect(),
            is_fixed: false,
            is_endless: true,
        }
    }

    pub(crate) fn lines(&mut self, rows: &[Vec<String>]) -> String {
        for row in rows.iter().filter(|_| !self.is_fixed) {
            self.widths.resize(self.widths.len().max(row.len()), 0);
            for (value, width) in row.iter().zip(&mut self.widths) {
                *width = value.chars().count().clamp(*width, WIDTH_MAX);
            }
        }
        self.is_fixed |= self.is_endless && !rows.is_empty();
        rows.iter().map(|row| self.lines_of(row)).collect()
    }

    fn lines_of(&self, row: &[String]) -> String {
        let mut rests: Vec<&str> = row.iter().map(String::as_str).take(self.widths.len()).collect();
        let mut lines = String::new();
        while lines.is_empty() || rests.iter().any(|rest| !rest.is_empty()) {
            let mut line = String::new();
            for (column, (rest, &width)) in rests.iter_mut().zip(&self.widths).enumerate() {
                let wraps = self.is_endless && column + 1 < row.len();
                let end = rest.char_indices().nth(width).filter(|_| wraps);
                let (shown, left) = rest.split_at(end.map_or(rest.len(), |(at, _)| at));
                line += &format!("{shown:<width$}  ");
                *rest = left;
            }
            lines += line.trim_end();
            lines.push('\n');
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_columns_of_a_push_query_stay_under_their_names() {
        let mut table = RowTable::endless(["INTEGER", "DATE", "STRING"].into_iter());
        let rows = [
            ["N", "DAY", "TEXT"],
            ["1", "a", "b"],
            [
                "-2147483648",
                "ä wider value here",
                "never wrapped, as it is last",
            ],
        ];
        let lines = rows.map(|row| table.lines(&[row.map(String::from).into()]));
        let expected = [
            "N             DAY           TEXT\n",
            "1             a             b\n",
            "-2147483648   ä wider valu  never wrapped, as it is last\n              e here\n",
        ];
        assert_eq!(lines, expected);
    }
}
