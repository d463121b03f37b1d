package api

// HeaderWiden tells the API what to do with a change that would admit requests which are refused now. Without the header, the change
// is made only if the request itself names every cause of the wider access: see Widening.Named.
const HeaderWiden = "X-Usher-Widen"

// Values of HeaderWiden.
const (
	WidenAllow = "allow" // make the change
	WidenNever = "never" // refuse the change, even if the request names the cause of the wider access
)

// CodeWidensAccess (409) means that a change was refused because it would widen access. Nothing was changed.
const CodeWidensAccess Code = "widens_access"

// Widening is one way in which a change would admit requests that are refused now.
type Widening struct {
	Text    string `json:"text"`
	Setting string `json:"setting,omitempty"` // the key of the setting that causes it, if one does
	Named   bool   `json:"named,omitempty"`   // the request names the cause, so the widening is intended and not a side effect
}

// Caution returns the widening as a question. Only a side effect stops a script, so that scripts can change the settings that they name.
func (w Widening) Caution() Caution {
	if w.Named {
		return Caution{Kind: CodeWidensAccess, Text: w.Text, Ask: AskPerson}
	}
	return Caution{Kind: CodeWidensAccess, Text: w.Text, Ask: AskAlways}
}

// Widen sets HeaderWiden to WidenAllow or WidenNever.
func Widen(value string) Option { return func(q *query) { q.header.Set(HeaderWiden, value) } }
