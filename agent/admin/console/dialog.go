package console

import (
	"encoding/hex"
	"errors"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/hint"
)

// A change is a form with its own URL. Its first function builds the dialog for a GET. The second applies a POST and returns the
// page to show next.
type change struct {
	dialog func(*request) (*dialog, error)
	apply  func(*request, url.Values) (*pageModel, error)
}

// dialog is the form or confirmation that the user sees before making a change.
type dialog struct {
	Title       string
	Text        []string // paragraphs that explain the consequences
	Links       []link   // pages that the text mentions
	Fields      []field
	Command     string // the equivalent command line
	Do          string // label of the submit button
	CancelLabel string // label of the cancel button; empty means "Cancel"
	Danger      bool
	Back        string   // URL that the cancel button returns to
	Try         string   // label of the optional preview button, which submits the form with "try" set
	Preview     []string // results of the preview

	Key      string // idempotency key, so that a resubmitted form is applied only once
	Problem  *api.Problem
	Consents []field // check boxes with which the user accepts the problem; shown directly below it
}

// field is an input control in a form.
type field struct {
	Name, Label, Value string
	Kind               string // text, area, password, file, check, select or hidden
	Hint, Help         string // the placeholder, and the help text below the field
	Options            []option
	More               *link // follows the help text of a check box
	Offer              offer // the names that a text field suggests
	Many               bool  // the field takes several files, or several names separated by commas
	Code, Required     bool
	Reselect           bool   // the file is secret or binary, so no page may keep it for a second submission
	Rows               int    // height of a text area; 0 means 6
	Invalid            string // validation error
	Again              bool   // the user has filled it in, but the page cannot keep that; see againField
	Contested          bool   // the user edited Value while another user saved a different one

	stored *string // the saved value, if Value has been replaced; see propose
}

type option struct{ Value, Name string }

// fieldError is a validation error for one form field.
type fieldError struct{ Field, Text string }

// Error implements error.
func (e *fieldError) Error() string { return e.Field + ": " + e.Text }

// maxForm is the size limit of a form in bytes. The largest field is an uploaded task file.
const maxForm = 8 << 20

func (c *console) serveDialog(ch change) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		v, err := c.enter(w, r)
		if err != nil {
			v.fail(w, err)
			return
		}
		q, err := ch.dialog(v)
		if err != nil {
			v.fail(w, err)
			return
		}
		v.show(w, v.dialogModel(q))
	}
}

// serveChange returns the handler that applies a form. If role is not empty, it reads the form only for a caller with that role.
func (c *console) serveChange(ch change, role string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		v, err := c.enter(w, r)
		if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == api.CodeUnauthenticated {
			v.keepForm(w)
			return
		}
		if err != nil {
			v.fail(w, err)
			return
		}
		if !v.May(role) {
			v.fail(w, &api.Problem{
				Status: http.StatusForbidden, Code: api.CodeDenied,
				Detail: v.T("This needs the role %s, but you have the role %s.", role, v.Me.Role),
			})
			return
		}
		form, err := v.readForm(w)
		_, refused := errors.AsType[*api.Problem](err)
		if _, wrong := errors.AsType[*fieldError](err); refused || wrong { // only for uploads
			v.showDialogError(w, ch, form, err)
			return
		}
		if _, long := errors.AsType[*http.MaxBytesError](err); long {
			v.fail(w, &api.Problem{
				Status: http.StatusRequestEntityTooLarge, Code: api.CodeTooLarge,
				Detail: v.T("The form is larger than %s, so nothing was changed. Go back and submit less data.", v.Size(maxForm)),
			})
			return
		}
		if err != nil {
			v.fail(w, &api.Problem{
				Status: http.StatusBadRequest,
				Detail: v.T("The form was not received completely, so nothing was changed. Go back and submit it again."),
			})
			return
		}
		if name := missingAgain(form); name != "" {
			v.showDialogError(w, ch, form, &fieldError{name, v.T("This field is required.")})
			return
		}
		v.calls.key, v.consent = form.Get("key"), v.accepted(form)
		next, err := ch.apply(v, form)
		v.calls.key = ""
		if err == nil {
			next = v.withCautions(next, form)
			if to, err := url.Parse(next.Redirect); err == nil && next.Redirect != "" {
				q := to.Query()
				if !q.Has("done") {
					q.Set("done", "1")
				}
				to.RawQuery = q.Encode()
				next.Redirect = to.String()
			}
			v.show(w, next)
			return
		}
		v.showDialogError(w, ch, form, err)
	}
}

// readForm parses the form of a change.
func (v *request) readForm(w http.ResponseWriter) (url.Values, error) {
	if strings.HasSuffix(v.r.Pattern, root+uploadRoute) {
		return v.readUploads(w)
	}
	return readForm(w, v.r)
}

// readForm parses a form. It returns the contents of uploaded files as ordinary values, and the text of other fields with LF.
func readForm(w http.ResponseWriter, r *http.Request) (url.Values, error) {
	r.Body = http.MaxBytesReader(w, r.Body, maxForm)
	if !strings.HasPrefix(r.Header.Get("Content-Type"), "multipart/form-data") {
		err := r.ParseForm()
		useLF(r.PostForm)
		return r.PostForm, err
	}
	if err := r.ParseMultipartForm(maxForm); err != nil {
		return nil, err
	}
	useLF(r.PostForm)
	for name, all := range r.MultipartForm.File {
		f, err := all[0].Open()
		if err != nil {
			return nil, err
		}
		b, err := io.ReadAll(f)
		_ = f.Close()
		if err != nil {
			return nil, err
		}
		r.PostForm.Set(name, string(b))
	}
	return r.PostForm, nil
}

// showDialogError shows the form again with the user's input and the error.
func (v *request) showDialogError(w http.ResponseWriter, ch change, form url.Values, err error) {
	q, dialogErr := ch.dialog(v)
	if dialogErr != nil {
		v.fail(w, err)
		return
	}
	q.refill(form)
	status := http.StatusUnprocessableEntity
	var p *api.Problem
	wrong, ofField := errors.AsType[*fieldError](err)
	if ofField {
		if i := slices.IndexFunc(q.Fields, func(f field) bool { return f.Name == wrong.Field }); i >= 0 {
			q.Fields[i].Invalid = wrong.Text
		}
	}
	switch blank := q.blankField(form); {
	// Browsers accept a required field that contains only spaces. The API's error for it is unhelpful, so mark the field instead.
	case blank != nil:
		blank.Invalid = v.T("This field is required.")
	case ofField:
	case !errors.As(err, &p) || p.Code == api.CodeUnauthenticated:
		v.fail(w, err)
		return
	default:
		status, q.Problem = p.Status, p
		v.askConsent(q, form)
		if etag, ok := q.etag(); ok && etag != form.Get("etag") && p.Code == api.CodePrecondition {
			// The API's advice is to read the object again, which refill has just done.
			q.Problem = &api.Problem{Detail: v.T("Another user has changed this in the meantime. Review the form and submit it again.")}
		}
		isNew := form.Has("name") && !form.Has("etag")
		if isNew && p.Code == api.CodePrecondition {
			p.Next = v.T("Choose another name.")
		}
		if p.MaybeDone {
			q.Key = form.Get("key")
		}
	}

	s := v.dialogModel(q)
	s.Code = status
	v.show(w, s)
}

// blankField returns the first required field that was submitted blank, or nil.
func (q *dialog) blankField(form url.Values) *field {
	for i, f := range q.Fields {
		if f.Required && f.Kind != "file" && form.Has(f.Name) && strings.TrimSpace(form.Get(f.Name)) == "" {
			return &q.Fields[i]
		}
	}
	return nil
}

// Opened reports whether the collapsible section at index fold starts expanded, because a field in it has a value or an error.
func (q *dialog) Opened(fold int) bool {
	for _, f := range q.Fields[fold+1:] {
		if f.Kind == "end" {
			break
		}
		if f.Value != "" || f.Invalid != "" || f.Again {
			return true
		}
	}
	return false
}

func (v *request) dialogModel(q *dialog) *pageModel {
	v.showCautions(q)
	if q.Key == "" {
		b := make([]byte, 16)
		if _, err := io.ReadFull(v.console.cfg.Rand, b); err != nil {
			panic(err) // crypto/rand never fails
		}
		q.Key = hex.EncodeToString(b)
	}
	return &pageModel{Title: q.Title, Bare: true, Parts: []string{"question"}, Data: &dialogPage{&v.view, q}}
}

type dialogPage struct {
	*view
	*dialog
}

// Action returns the URL to which the form is submitted.
func (p *dialogPage) Action() string { return p.r.URL.EscapedPath() }

// Encoding returns the form's enctype attribute.
func (p *dialogPage) Encoding() string {
	if slices.ContainsFunc(p.Fields, func(f field) bool { return f.Kind == "file" }) {
		return "multipart/form-data"
	}
	return "application/x-www-form-urlencoded"
}

// command joins words into a shell command line, quoting them where necessary.
func command(words ...string) string {
	out := make([]string, len(words))
	for i, w := range words {
		out[i] = hint.POSIX().Quote(w)
	}
	return strings.Join(out, " ")
}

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

func useLF(form url.Values) {
	for _, values := range form {
		for i := range values {
			values[i] = withLF(values[i])
		}
	}
}

// edited returns the trimmed text of a field. If that differs from the stored text only in line endings and surrounding space, it
// returns the stored text, so that saving a form unchanged does not make an object differ from the cluster file.
func edited(stored, sent string) string {
	if sent = strings.TrimSpace(sent); sent != strings.TrimSpace(withLF(stored)) {
		return sent
	}
	return stored
}

// etag returns the etag of the object that the form edits, and whether the form has one.
func (q *dialog) etag() (string, bool) {
	i := slices.IndexFunc(q.Fields, func(f field) bool { return f.Name == "etag" })
	if i < 0 {
		return "", false
	}
	return q.Fields[i].Value, true
}

// Saw returns fingerprints of the saved values of the form's editable fields. The form submits them in sawField, so that an edit
// conflict can be merged. Saw returns "" for a form without an etag, which cannot have edit conflicts.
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
	// saw holds the fingerprints of the values that the form first showed. If it is missing, every field is treated as edited.
	saw, _ := url.ParseQuery(form.Get(sawField))
	for i := range q.Fields {
		f := &q.Fields[i]
		sent, before := form.Get(f.Name), saw.Get(f.Name)
		switch {
		case f.Kind == "hidden" && f.Name != "etag":
			f.Value = sent
		case f.isLost(form):
			f.Again, f.Required = true, true
			if f.Kind != "file" { // Its help says what an empty field means.
				f.Help = ""
			}
			f.propose("")
		case f.typed() && (!changed || f.fingerprint(sent) != before):
			now := f.fingerprint(f.Stored())
			f.Contested = changed && now != before && now != f.fingerprint(sent)
			f.propose(sent)
		}
	}
}
