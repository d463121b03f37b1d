package console

// tablesPage is a page of plain lists: all that most pages need.
type tablesPage struct {
	*visit
	Tables []table
}

// table is a list whose rows are texts, states and buttons.
type table struct {
	Title, Note string
	Of          string   // what a row is: the head of the first column
	Head        []string // of the other columns
	Rows        []row
	None        string   // what would be there, and how to make the first
	Gathered    gathered // where nodes have their parts of the rows
	Finder      *finder  // nil: all rows are there
	Acts        []act
}

type row struct {
	Key              string // tells it from the others; "": its name does
	Name, Href, More string
	Cells            []cell
	Acts             []act
	Wants            bool // somebody has to look at it
}

type cell struct {
	Text, More string
	Mark       mark // in front of the text
	Code       bool
}

// text makes plain cells.
func text(all ...string) []cell {
	out := make([]cell, len(all))
	for i, s := range all {
		out[i].Text = s
	}
	return out
}

// found is a list with what stands around it.
type found struct {
	*visit
	Finder *finder
}

// Around is for the templates of list.html.
func (p *tablesPage) Around(t table) found { return found{p.visit, t.Finder} }

// tables is a page of lists alone.
func (v *visit) tables(s *sheet, all ...table) *sheet {
	s.Parts, s.Data = []string{"tables"}, &tablesPage{v, all}
	return s
}
