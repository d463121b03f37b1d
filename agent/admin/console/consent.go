package console

import (
	"cmp"
	"net/url"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/ushercluster/usher/agent/api"
)

// The API refuses some changes until the caller accepts a risk. The form then returns with a check box for that risk.

// widenField is the check box with which the user agrees that a change widens access.
const widenField = "widen"

// accepted returns the problems, other than wider access, whose boxes the user has checked.
func accepted(form url.Values) (codes []api.Code) {
	for _, code := range []api.Code{api.CodeEngineUnreachable, api.CodeExceedsLicense} {
		if form.Get(string(code)) != "" {
			codes = append(codes, code)
		}
	}
	return codes
}

const (
	// abandonField is the check box that stands for --abandon-files.
	abandonField = "abandon_files"
	// codeNeedsTags is the console's own problem for a change of tags that draws warnings.
	codeNeedsTags api.Code = "needs_tags"
	// codeLeavesFiles is the console's own problem for a deployment that starts without the files that the app has saved.
	codeLeavesFiles api.Code = "leaves_files"
)

func (v *request) abandonBox(form url.Values) field {
	return field{Name: abandonField, Kind: "check", Label: v.T("Give up the files that no other node has"), Value: form.Get(abandonField)}
}

// filesConsent returns the option that passes on abandonField.
func filesConsent(form url.Values) api.Option {
	if form.Get(abandonField) == "" {
		return api.OnlyCopies("")
	}
	return api.OnlyCopies(api.FilesAbandon)
}

// sparingPages adds the option with which the API refuses a change that ends open pages, unless the user has agreed to that. Forms whose
// text already says what users lose do not need it.
func sparingPages(form url.Values, options ...api.Option) []api.Option {
	if form.Get(string(api.CodeEndsPages)) != "" {
		return options
	}
	return append(options, api.WithEndings())
}

// askConsent adds the box for the problem with which a change was refused. It keeps the boxes that the user has checked before,
// because the API reports one problem at a time.
func (v *request) askConsent(q *dialog, form url.Values) {
	// A problem of wider access has the change's questions too, so that the form returns only once.
	hasQuestion := false
	for _, c := range *cmp.Or(q.Problem.Cautions, &[]api.Caution{}) {
		hasQuestion = hasQuestion || c.Ask != ""
		v.noteCaution(c)
	}

	for _, c := range []struct {
		code        api.Code
		name, label string
	}{
		{api.CodeEngineUnreachable, string(api.CodeEngineUnreachable), v.T("Save although no node can reach the engine")},
		{api.CodeExceedsLicense, string(api.CodeExceedsLicense), v.T("Save although some nodes will go on standby")},
		{api.CodeWidensAccess, widenField, v.T("Make this change although it widens access")},
		{codeNeedsTags, string(codeNeedsTags), v.T("Change the tags anyway")},
		{codeLeavesFiles, string(codeLeavesFiles), v.T("Deploy without these files")},
		{api.CodeNeedsConsent, string(api.CodeNeedsConsent), v.T("Make this change anyway")},
		{api.CodeEndsPages, string(api.CodeEndsPages), v.T("Make this change although it ends open pages")},
	} {
		if q.Problem.Code == c.code || hasQuestion && c.code == api.CodeNeedsConsent {
			q.Danger, q.Problem.Next = true, ""
		} else if form.Get(c.name) == "" {
			continue
		}
		q.Consents = append(q.Consents, field{Name: c.name, Kind: "check", Label: c.label, Value: form.Get(c.name)})
	}

	// The advice stays, because it says how to keep the files.
	isAboutFiles := q.Problem.Code == api.CodeFilesPending || q.Problem.Code == api.CodeFilesStranded
	if isAboutFiles || form.Get(abandonField) != "" {
		q.Danger = true
		q.Consents = append(q.Consents, v.abandonBox(form))
	}

	for i, f := range q.Fields {
		if f.Reselect && hasQuestion {
			q.Problem.Next = v.T("To continue, select the files again.")
		}

		mayKeep := !f.Reselect && utf8.ValidString(form.Get(f.Name)) // A hidden field would corrupt UTF-16.
		if f.Kind == "file" && mayKeep && len(q.Consents) > 0 {      // keep the upload, or the user would have to select the file again
			q.Fields[i] = field{Name: f.Name, Kind: "hidden", Value: form.Get(f.Name)}
		}
	}
}

// noteCaution implements api.ClientConfig.Warn.
func (v *request) noteCaution(c api.Caution) {
	if !slices.Contains(v.cautions, c.Text) {
		v.cautions = append(v.cautions, c.Text)
	}
}

// shownField is the hidden field that holds a digest of each caution that the form shows.
const shownField = "shown"

// showCautions adds the cautions of a preview or a refusal to a form.
func (v *request) showCautions(q *dialog) {
	var digests, texts []string
	for _, text := range v.cautions {
		digests = append(digests, digest(text))
		if q.Problem == nil || !strings.Contains(q.Problem.Detail, text) {
			texts = append(texts, sentence(text))
		}
	}

	if len(digests) > 0 {
		q.Danger, q.Text = true, append(texts, q.Text...)
		q.Fields = append(q.Fields, field{Name: shownField, Kind: "hidden", Value: strings.Join(digests, " ")})
	}
}

// withCautions returns the page that follows a change, with the cautions that its form has not shown.
func (v *request) withCautions(next *pageModel, form url.Values) *pageModel {
	unseen := slices.DeleteFunc(v.cautions, func(text string) bool { return strings.Contains(form.Get(shownField), digest(text)) })
	v.cautions = nil
	if len(unseen) == 0 {
		return next
	}

	warned := v.warned(v.T("The change was made, with warnings"), next.Redirect, unseen...)
	if next.Redirect != "" {
		return warned
	}
	next.Lead = strings.TrimSpace(warned.Lead + " " + next.Lead)
	return next
}
