//! Borderless text tables.

use comfy_table::{ContentArrangement, presets};

use super::escape;

/// A table with a header row. Control characters in cells are escaped when a row is added.
pub(crate) struct Table(comfy_table::Table);

impl Table {
    pub(crate) fn new<const N: usize>(headings: [&str; N]) -> Self {
        let mut table = comfy_table::Table::new();
        table
            .load_style(presets::NOTHING)
            .set_content_arrangement(ContentArrangement::Disabled)
            .set_header(headings);
        Self(table)
    }

    pub(crate) fn add_row<const N: usize>(&mut self, cells: [String; N]) {
        self.0.add_row(cells.map(|cell| escape(&cell)));
    }

    pub(crate) fn render(mut self) -> String {
        let column_count = self.0.column_count();
        for (index, column) in self.0.column_iter_mut().enumerate() {
            column.set_padding((0, if index + 1 == column_count { 0 } else { 2 }));
        }
        let text = self.0.trim_fmt();
        text.lines().map(str::trim_end).collect::<Vec<_>>().join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::Table;

    #[test]
    fn aligns_columns_and_escapes_cells() {
        let mut table = Table::new(["NAME", "STATUS"]);
        table.add_row(["n1".to_owned(), "up".to_owned()]);
        table.add_row(["long-name".to_owned(), "\x1b[2Jlost".to_owned()]);
        assert_eq!(table.render(), "NAME       STATUS\nn1         up\nlong-name  \\x1b[2Jlost");
    }
}
