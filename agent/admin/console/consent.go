package console

import (
	"net/url"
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
	// codeLocksOut is the console's own problem for a change after which users may be unable to reach an application.
	codeLocksOut api.Code = "locks_out"
	// codeDisplaces is the console's own problem for a certificate that replaces automatic ones.
	codeDisplaces api.Code = "displaces_certificates"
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
	for _, c := range []struct {
		code        api.Code
		name, label string
	}{
		{api.CodeEngineUnreachable, string(api.CodeEngineUnreachable), v.T("Save although no node can reach the engine")},
		{api.CodeExceedsLicense, string(api.CodeExceedsLicense), v.T("Save although some nodes will go on standby")},
		{api.CodeWidensAccess, widenField, v.T("Make this change although it widens access")},
		{codeNeedsTags, string(codeNeedsTags), v.T("Change the tags anyway")},
		{codeDisplaces, string(codeDisplaces), v.T("Replace the automatic certificates")},
		{codeLeavesFiles, string(codeLeavesFiles), v.T("Deploy without these files")},
		{codeLocksOut, string(codeLocksOut), v.T("Make this change although it can lock users out")},
		{api.CodeEndsPages, string(api.CodeEndsPages), v.T("Make this change although it ends open pages")},
	} {
		if q.Problem.Code == c.code {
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
		mayKeep := !f.Reselect && utf8.ValidString(form.Get(f.Name)) // A hidden field would corrupt UTF-16.
		if f.Kind == "file" && mayKeep && len(q.Consents) > 0 {      // keep the upload, or the user would have to select the file again
			q.Fields[i] = field{Name: f.Name, Kind: "hidden", Value: form.Get(f.Name)}
		}
	}
}
