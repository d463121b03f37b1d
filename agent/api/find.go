package api

// Totals counts the rows of a searchable list, across all pages.
type Totals struct {
	Rows int `json:"rows"` // rows that match all filters
	All  int `json:"all"`  // rows that match if the state filter is ignored
	// States breaks All down by state. Its keys are the values that InState accepts. A row may be in several states, or in none.
	//
	//	nodes      active, draining, standby, away (unreachable)
	//	engines    healthy, failing, unhealthy, dead, unknown
	//	sessions   the name of the session's node
	//	documents  loaded (in an engine), idle (only tasks refer to it)
	//	tasks      failed (in its last run), running, waiting, paused
	//	settings   changed, and the part of the key before the first dot
	States map[string]int `json:"states"`
}

// Search selects the rows of a list that contain every word of text, ignoring case.
func Search(text string) Option { return param("search", text) }

// Sort sorts a list by a column. A leading - gives descending order. The columns are:
//
//	nodes      name, status, state, role, sessions, cpu, memory
//	engines    name, node, health, sessions
//	sessions   user, document, node, created, seen, requests
//	documents  key, engines
//	tasks      name, attention (failed, running, waiting, others, paused), last, next, took
//	settings   key, changed
func Sort(column string) Option { return param("sort", column) }

// InState selects the rows in one of the states listed in Totals.States.
func InState(state string) Option { return param("state", state) }
