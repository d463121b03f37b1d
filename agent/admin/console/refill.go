package console

import (
	"net/url"
	"slices"
	"strings"
)

// A form comes back after a mistake, a try or a conflict, and then has the etag of now. So that saving it takes back nobody's
// change unseen, it tells which values it began with (sawField), and each field is merged:
//
//	not touched             gets the value of now
//	typed                   stays
//	typed, and changed too  stays, and the other value is shown beside it

// sawField has a digest of each value, as a query.
const sawField = "saw"

// propose shows a value in place of the one that there is.
func (f *field) propose(value string) {
	stored := f.Stored()
	f.Value, f.stored = value, &stored
}

// Stored is the value that there is.
func (f field) Stored() string {
	if f.stored != nil {
		return *f.stored
	}
	return f.Value
}

// typed reports whether the field shows a value that people can change.
func (f field) typed() bool {
	return !slices.Contains([]string{"hidden", "password", "file", "fold", "end"}, f.Kind)
}

// mark is the same for a value and for what a browser sends of it untouched.
func (f field) mark(value string) string {
	if f.Kind == "check" && value != "" {
		value = "yes"
	}
	return digest(withLF(value))
}

// withLF undoes that browsers end all lines with CR LF.
func withLF(text string) string { return strings.ReplaceAll(text, "\r\n", "\n") }

// etag is that of what the question changes; false if it has none.
func (q *question) etag() (string, bool) {
	i := slices.IndexFunc(q.Fields, func(f field) bool { return f.Name == "etag" })
	if i < 0 {
		return "", false
	}
	return q.Fields[i].Value, true
}

// Saw is the value of sawField; "" where nobody else can change the fields.
func (q *question) Saw() string {
	if _, ok := q.etag(); !ok {
		return ""
	}
	saw := url.Values{}
	for _, f := range q.Fields {
		if f.typed() {
			saw.Set(f.Name, f.mark(f.Stored()))
		}
	}
	return saw.Encode()
}

// refill keeps what somebody has typed.
func (q *question) refill(form url.Values) {
	etag, ok := q.etag()
	changed := ok && form.Get("etag") != etag
	saw, _ := url.ParseQuery(form.Get(sawField)) // without it everything counts as typed
	for i := range q.Fields {
		f := &q.Fields[i]
		sent, before := form.Get(f.Name), saw.Get(f.Name)
		switch {
		case f.Kind == "hidden" && f.Name != "etag":
			f.Value = sent
		case f.typed() && (!changed || f.mark(sent) != before):
			now := f.mark(f.Stored())
			f.Contested = changed && now != before && now != f.mark(sent)
			f.propose(sent)
		}
	}
}
