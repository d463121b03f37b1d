package console

import (
	"net/url"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/ushercluster/usher/agent/api"
)

// The API refuses a change until the caller accepts the kinds of its cautions. The form then returns with a check box for each kind.

// The check boxes of these kinds stand for --widen and --abandon-files. Any other box has the name of its kind.
const (
	widenField   = "widen"
	abandonField = "abandon_files"
)

// consentBox is the check box with which the user accepts a kind of caution.
type consentBox struct {
	kind        api.Code
	name, label string
}

func (v *request) consentBoxes() []consentBox {
	box := func(kind api.Code, label string) consentBox { return consentBox{kind, string(kind), label} }
	return []consentBox{
		box(api.CodeEngineUnreachable, v.T("Save although no node can reach the engine")),
		box(api.CodeExceedsLicense, v.T("Save although some nodes will go on standby")),
		{api.CodeWidensAccess, widenField, v.T("Make this change although it widens access")},
		box(api.CodeNeedsConsent, v.T("Make this change anyway")),
		box(api.CodeEndsPages, v.T("Make this change although it ends open pages")),
		{api.CodeFilesStranded, abandonField, v.T("Give up the files that no other node has")},
		box(api.CodeDiscardsOutput, v.T("Give up the output that the script has collected")),
		box(api.CodeDetachesData, v.T("Continue without the data that the app has saved")),
	}
}

// accepted returns the kinds whose boxes the user has checked.
func (v *request) accepted(form url.Values) (kinds api.Consent) {
	for _, box := range v.consentBoxes() {
		if form.Get(box.name) != "" {
			kinds = append(kinds, box.kind)
		}
	}
	return kinds
}

// boxesFor returns the boxes for some kinds, and those that the user has checked before.
func (v *request) boxesFor(form url.Values, kinds ...api.Code) (out []field) {
	for _, box := range v.consentBoxes() {
		if slices.Contains(kinds, box.kind) || form.Get(box.name) != "" {
			out = append(out, field{Name: box.name, Kind: "check", Label: box.label, Value: form.Get(box.name)})
		}
	}
	return out
}

// sparingPages adds the option with which the API refuses a change that ends open pages, unless the user has agreed to that. Forms whose
// text already says what users lose do not need it.
func sparingPages(form url.Values, options ...api.Option) []api.Option {
	if form.Get(string(api.CodeEndsPages)) != "" {
		return options
	}
	return append(options, api.WithEndings())
}

// askConsent shows the cautions for which a change was refused, with their boxes.
func (v *request) askConsent(q *dialog, form url.Values) {
	var kinds []api.Code
	for _, c := range api.CautionsOf(q.Problem) {
		if c.Kind == api.CodeFilesPending { // The user can wait and submit the form again, or give up these files too.
			c.Kind = api.CodeFilesStranded
		}
		kinds = append(kinds, c.Kind)
		v.noteCaution(c)
	}
	q.Consents = v.boxesFor(form, kinds...)
	q.Danger = q.Danger || len(kinds) > 0

	// A box replaces the advice about headers. That about files stays, because it says how to keep them.
	if len(kinds) > 0 && q.Problem.Code != api.CodeFilesPending && q.Problem.Code != api.CodeFilesStranded {
		q.Problem.Next, q.Problem.Actions = "", nil
	}

	for i, f := range q.Fields {
		mayKeep := !f.Reselect && !f.Many && utf8.ValidString(form.Get(f.Name)) // A hidden field would corrupt UTF-16.
		if f.Kind == "file" && mayKeep && len(q.Consents) > 0 {                 // keep the upload, or the user would have to select the file again
			q.Fields[i] = field{Name: f.Name, Kind: "hidden", Value: form.Get(f.Name)}
		}
	}
}

// noteCaution implements api.ClientConfig.Warn.
func (v *request) noteCaution(c api.Caution) {
	if !slices.ContainsFunc(v.cautions, func(noted api.Caution) bool { return noted.Text == c.Text }) {
		v.cautions = append(v.cautions, c)
	}
}

// shownField is the hidden field that holds a digest of each caution that the form shows.
const shownField = "shown"

// showCautions adds the cautions of a preview or a refusal to a form.
func (v *request) showCautions(q *dialog) {
	var digests, texts []string
	for _, c := range v.cautions {
		digests = append(digests, digest(c.Text))
		if q.Problem == nil || !strings.Contains(q.Problem.Detail, c.Text) {
			texts = append(texts, sentence(c.Text))
		}
	}

	if len(digests) > 0 {
		q.Danger, q.Text = true, append(texts, q.Text...)
		q.Fields = append(q.Fields, field{Name: shownField, Kind: "hidden", Value: strings.Join(digests, " ")})
	}
}

// withCautions returns the page that follows a change, with the cautions that its form has not shown.
func (v *request) withCautions(next *pageModel, form url.Values) *pageModel {
	var unseen []string
	var actions []api.Action
	for _, c := range v.cautions {
		if !strings.Contains(form.Get(shownField), digest(c.Text)) {
			unseen = append(unseen, c.Text)
			actions = append(actions, c.Action)
		}
	}

	v.cautions = nil
	if len(unseen) == 0 {
		return next
	}

	warned := v.warned(v.T("The change was made, with warnings"), next.Redirect, unseen, actions...)
	if next.Redirect != "" {
		return warned
	}
	next.Lead = strings.TrimSpace(warned.Lead + " " + next.Lead)
	return next
}
