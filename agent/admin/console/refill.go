package console

import (
	"net/url"
	"slices"
	"strings"
)

// When a form is shown again after an error, a preview or a conflict, it carries the current etag. Saving it must not silently
// overwrite another user's change, so the form records its initial values in sawField, and each field is merged:
//
//	not edited                      gets the current value
//	edited                          keeps the user's input
//	edited, and changed elsewhere   keeps the user's input and shows the other value next to it

// sawField is the hidden field that holds a digest of each initial value, encoded as a query string.
const sawField = "saw"

// propose displays value in the field and remembers the saved value.
func (f *field) propose(value string) {
	stored := f.Stored()
	f.Value, f.stored = value, &stored
}

// Stored returns the value that is currently saved in the cluster.
func (f field) Stored() string {
	if f.stored != nil {
		return *f.stored
	}
	return f.Value
}

// typed reports whether the field displays a value that the user can edit.
func (f field) typed() bool {
	return !slices.Contains([]string{"hidden", "password", "file", "fold", "end"}, f.Kind)
}

// fingerprint returns a digest of value that ignores the ways in which browsers alter an unedited field when they submit it.
func (f field) fingerprint(value string) string {
	if f.Kind == "check" && value != "" {
		value = "yes"
	}
	return digest(withLF(value))
}

// withLF converts the CRLF line endings that browsers submit to LF.
func withLF(text string) string { return strings.ReplaceAll(text, "\r\n", "\n") }

// etag returns the etag of the object that the form edits, and whether the form has one.
func (q *dialog) etag() (string, bool) {
	i := slices.IndexFunc(q.Fields, func(f field) bool { return f.Name == "etag" })
	if i < 0 {
		return "", false
	}
	return q.Fields[i].Value, true
}

// Saw returns the value of sawField, or "" for a form without an etag, which cannot have edit conflicts.
func (q *dialog) Saw() string {
	if _, ok := q.etag(); !ok {
		return ""
	}
	saw := url.Values{}
	for _, f := range q.Fields {
		if f.typed() {
			saw.Set(f.Name, f.fingerprint(f.Stored()))
		}
	}
	return saw.Encode()
}

// refill merges the submitted values into the form.
func (q *dialog) refill(form url.Values) {
	etag, ok := q.etag()
	changed := ok && form.Get("etag") != etag
	saw, _ := url.ParseQuery(form.Get(sawField)) // if it is missing, every field is treated as edited
	for i := range q.Fields {
		f := &q.Fields[i]
		sent, before := form.Get(f.Name), saw.Get(f.Name)
		switch {
		case f.Kind == "hidden" && f.Name != "etag":
			f.Value = sent
		case f.typed() && (!changed || f.fingerprint(sent) != before):
			now := f.fingerprint(f.Stored())
			f.Contested = changed && now != before && now != f.fingerprint(sent)
			f.propose(sent)
		}
	}
}
