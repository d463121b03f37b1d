package console

// tablesPage is a page that consists only of tables, as most pages do.
type tablesPage struct {
	*request
	Tables []table
}

// table is a list whose rows contain text, badges and buttons.
type table struct {
	Title, Note string
	Of          string   // heading of the first column
	Head        []string // headings of the other columns
	Rows        []row
	None        string   // text to show if there are no rows
	Gathered    gathered // set if the rows are collected from all nodes
	Finder      *finder  // nil if the table has no search or pagination
	Buttons     []button
}

type row struct {
	Key              string // identifies the row in live updates; defaults to Name
	Name, Href, More string
	Cells            []cell
	Buttons          []button
	NeedsAttention   bool // the row needs attention
}

type cell struct {
	Text, More string
	Badge      badge // shown before the text
	Code       bool
}

// text returns a plain text cell for each string.
func text(all ...string) []cell {
	out := make([]cell, len(all))
	for i, s := range all {
		out[i].Text = s
	}
	return out
}

// found is the data for the templates that render a list's controls.
type found struct {
	*request
	Finder *finder
}

// Around returns the data that the templates in list.html need for t.
func (p *tablesPage) Around(t table) found { return found{p.request, t.Finder} }

// tables sets the content of s to the given tables and returns s.
func (v *request) tables(s *pageModel, all ...table) *pageModel {
	s.Parts, s.Data = []string{"tables"}, &tablesPage{v, all}
	return s
}
