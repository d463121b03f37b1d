package console

import (
	"cmp"
	"encoding/base64"
	"net/url"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
)

// exportCluster returns the output of usher cluster export as a download.
func exportCluster(v *request) (*pageModel, error) {
	f, err := v.api.ExportCluster(v.ctx())
	return &pageModel{File: "cluster.yaml", Data: []byte(f.YAML)}, err
}

func applyClusterDialog(v *request) (*dialog, error) {
	return &dialog{
		Title: v.T("Apply cluster file"), Command: command("usher", "cluster", "apply", "cluster.yaml"), Do: v.T("Preview changes"),
		Back: at("settings"), Fields: []field{
			{
				Name: "file", Label: v.T("File"), Kind: "file", Required: true,
				Help: v.T("Secrets keep their values. If the file needs new secrets, use the command below."),
			},
			{Name: "prune", Label: v.T("Delete what the file's sections do not list"), Kind: "check"},
		},
	}, nil
}

// applyCluster previews an uploaded file. It applies the file once the user has confirmed the preview, unless the configuration has
// changed since.
func applyCluster(v *request, form url.Values) (*pageModel, error) {
	in := api.ClusterApply{File: []byte(form.Get("file")), Prune: form.Get("prune") != "", DryRun: true}
	if kept, err := base64.RawURLEncoding.DecodeString(form.Get("kept")); err == nil && len(kept) > 0 {
		in.File = kept
	}
	plan, err := v.api.ApplyCluster(v.ctx(), in, api.WithEndings())
	switch {
	case err != nil:
		return nil, err
	case len(plan.Changes) == 0 && len(plan.Kept) > 0:
		return nil, &fieldError{"file", v.T("This file changes nothing.") + " " + v.describeKept(plan.Kept)}
	case len(plan.Changes) == 0:
		return nil, &fieldError{"file", v.T("The cluster already matches this file.")}
	case form.Get("seen") != plan.Version, len(plan.Widens) > 0 && form.Get(widenField) == "",
		len(plan.Files) > 0 && form.Get(abandonField) == "":
		return v.dialogModel(v.planDialog(plan, in.File, form)), nil
	}
	in.DryRun, in.Version = false, plan.Version
	v.consent = append(v.consent, api.CodeNeedsConsent) // The preview has shown the questions.
	_, err = v.api.ApplyCluster(v.ctx(), in)
	return redirectTo(at("settings")), err
}

func (v *request) planDialog(plan api.ClusterPlan, file []byte, form url.Values) *dialog {
	q := &dialog{
		Title: v.Count(len(plan.Changes), "Make 1 change?", "Make %s changes?"), Do: v.T("Apply cluster file"), Back: at("settings"),
		Fields: []field{
			// The file is encoded in Base64, because a text field would corrupt UTF-16.
			{Name: "kept", Kind: "hidden", Value: base64.RawURLEncoding.EncodeToString(file)},
			{Name: "prune", Kind: "hidden", Value: form.Get("prune")}, {Name: "seen", Kind: "hidden", Value: plan.Version},
		},
	}
	if form.Has("seen") && form.Get("seen") != plan.Version {
		q.Text = append(q.Text, v.T("The configuration was changed in the meantime. Review the changes again."))
	}
	for _, text := range plan.Warnings {
		q.Text = append(q.Text, sentence(text))
	}
	if plan.Ends.Pages > 0 {
		q.Text = append(q.Text, sentence(plan.Ends.String()))
	}
	if len(plan.Kept) > 0 {
		q.Text = append(q.Text, v.describeKept(plan.Kept))
	}

	var kinds []api.Code
	for _, w := range plan.Widens {
		q.Text, kinds = append(q.Text, sentence(w.Text)), append(kinds, api.CodeWidensAccess)
	}
	for _, f := range plan.Files {
		q.Text, kinds = append(q.Text, sentence(f.Text)+" "+sentence(f.Next)), append(kinds, api.CodeFilesStranded)
	}
	q.Danger, q.Consents = len(kinds) > 0, v.boxesFor(nil, kinds...)

	for _, c := range plan.Changes {
		q.Preview = append(q.Preview, v.describeClusterChange(c))
	}
	return q
}

func (v *request) describeKept(all []api.ClusterObject) string {
	var names []string
	for _, kept := range all {
		names = append(names, kept.Kind+"/"+kept.Name)
	}
	return v.T("The cluster keeps these objects, which the file omits: %s.", excerpt.List(names, 50, ", "))
}

func (v *request) describeClusterChange(c api.ClusterChange) string {
	name, fields := c.Kind+"/"+c.Name, make([]string, len(c.Fields))
	for i, f := range c.Fields {
		if isSize(f.Field) || isSize(c.Name) {
			f.Before, f.After = exactSize(f.Before), exactSize(f.After)
		}
		if fields[i] = f.Field + " " + f.After; c.Action == api.ChangeUpdate {
			fields[i] = v.T("%s from %s to %s", f.Field, cmp.Or(f.Before, v.T("none")), cmp.Or(f.After, v.T("none")))
		}
	}
	switch c.Action {
	case api.ChangeAdd:
		return v.T("%s will be created", name) + ": " + strings.Join(fields, "; ")
	case api.ChangeRemove:
		return v.T("%s will be deleted", name)
	}
	return v.T("%s will be updated: %s", name, strings.Join(fields, "; "))
}
