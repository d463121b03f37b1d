package doctor

// These are the pages of the manual to which advice refers.
const (
	statesPage    = "docs/operate/runbook.md#nodes-have-different-states"
	replacePage   = "docs/operate/nodes.md#replace"
	isolationPage = "docs/reference/apps.md#isolation"
	secretsPage   = "docs/reference/apps.md#secrets" //nolint:gosec // the address of a page
	loadPage      = "docs/reference/engines.md#load"
	foldersPage   = "docs/reference/libraries.md#folders"
)
