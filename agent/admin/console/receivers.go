package console

import (
	"net/url"
	"strings"

	"github.com/ushercluster/usher/agent/api"
)

func receivers(v *request) (*pageModel, error) {
	all, err := v.api.Receivers(v.ctx())
	if err != nil {
		return nil, err
	}
	t := table{
		Title: v.T("Webhooks and mailboxes"), Of: v.T("Name"), Head: []string{v.T("Filters"), v.T("Last accepted"), v.T("Undelivered")},
		None:    v.T("No receivers. Add one to be notified when warnings begin and end."),
		Buttons: v.buttons(button{Name: v.T("New receiver"), Href: at("new-receiver"), Needs: "admin", Class: "main"}),
	}
	for _, r := range all.Items {
		last := cell{More: sentence(r.Failure)}
		if !r.Delivered.IsZero() {
			last.Text = v.When(r.Delivered)
		}
		t.Rows = append(t.Rows, row{
			Name: r.Name, More: r.Format, NeedsAttention: r.Failure != "",
			Cells: []cell{{Text: r.Filters(), Code: true}, last, {Text: v.Number(r.Waiting)}},
			Buttons: v.buttons(
				button{Name: v.T("Edit"), Href: at("receivers", r.Name, "edit"), Needs: "admin", Class: "quiet"},
				button{Name: v.T("Remove"), Href: at("receivers", r.Name, "remove"), Needs: "admin", Class: "quiet"},
			),
		})
	}
	return &pageModel{
		Title: v.T("Receivers"), Up: &link{v.T("Warnings"), at("alarms")},
		Parts: []string{"tables"}, Data: &tablesPage{view: &v.view, Tables: []table{t}},
		Buttons: v.buttons(button{Name: v.T("Send test warning"), Href: at("test-alarms"), Needs: "operator"}),
	}, nil
}

func receiverDialog(v *request) (q *dialog, err error) {
	q = &dialog{
		Title: v.T("New receiver"), Do: v.T("Save"), Back: at("alarms", "receivers"),
		Text:    []string{v.T("A webhook's URL is stored encrypted and never shown again. E-mail needs these settings:")},
		Links:   settingLinks("smtp.server", "smtp.from"),
		Command: command("usher", "warning", "receiver", "add", "NAME", "--url", "URL"),
		Fields:  []field{{Name: "name", Label: v.T("Name"), Required: true}},
	}
	address := field{Name: addressField, Label: v.T("Webhook URL or e-mail address"), Required: true}
	var r api.Receiver
	if name := v.r.PathValue("receiver"); name != "" {
		if r, err = v.api.Receiver(v.ctx(), name); err != nil {
			return nil, err
		}
		q.Title, q.Command = v.T("Edit the receiver %s", name), command("usher", "warning", "receiver", "set", name, "--url", "URL")
		q.Fields[0] = field{Name: "etag", Kind: "hidden", Value: r.Etag}
		address.Value, address.Required, address.Help = r.Email, false, v.T("Leave empty to keep the address.")
	}
	patterns := func(name, label, example string, all []string) field {
		help := v.T("One pattern per line, such as %s. Leave empty for all.", example)
		return field{Name: name, Label: label, Kind: "area", Rows: 2, Value: strings.Join(all, "\n"), Help: help}
	}
	q.Fields = append(q.Fields, address,
		field{Name: "format", Label: v.T("Message format"), Kind: "select", Value: r.Format, Options: []option{
			{"", v.T("derived from the address")}, {"json", "JSON"}, {"slack", "Slack"},
			{"teams", "Teams"}, {"email", v.T("E-mail message")},
		}},
		field{Name: "severity", Label: v.T("Warnings"), Kind: "select", Value: r.Severity, Options: []option{
			{"", v.T("of any severity")}, {api.SeverityCritical, v.T("only critical ones")},
		}},
		patterns("codes", v.T("Warning codes"), "task_failed", r.Codes),
		patterns("objects", v.T("Affected objects"), "task/sales-*", r.Objects),
		field{Name: "ca", Label: v.T("Private CA (PEM)"), Kind: "area", Rows: 2, Value: r.CA},
	)
	return q, nil
}

func putReceiver(v *request, form url.Values) (_ *pageModel, err error) {
	name, condition := v.r.PathValue("receiver"), api.IfMatch(form.Get("etag"))
	var was api.Receiver
	if name == "" {
		name, condition = strings.TrimSpace(form.Get("name")), api.IfAbsent()
	} else if was, err = v.api.Receiver(v.ctx(), name); err != nil {
		return nil, err
	}
	_, err = v.api.PutReceiver(v.ctx(), name, api.ReceiverChange{Address: form.Get(addressField), ReceiverSpec: api.ReceiverSpec{
		Format: form.Get("format"), Severity: form.Get("severity"), Codes: lines(form.Get("codes")), Objects: lines(form.Get("objects")),
		CA: edited(was.CA, form.Get("ca")),
	}}, condition)
	return redirectTo(at("alarms", "receivers")), err
}

func removeReceiverDialog(v *request) (*dialog, error) {
	name := v.r.PathValue("receiver")
	return &dialog{
		Title: v.T("Remove the receiver %s?", name), Text: []string{v.T("Its address and its undelivered warnings are deleted.")},
		Command: command("usher", "warning", "receiver", "remove", name), Do: v.T("Remove"), Danger: true, Back: at("alarms", "receivers"),
	}, nil
}

func removeReceiver(v *request, _ url.Values) (*pageModel, error) {
	return redirectTo(at("alarms", "receivers")), v.api.RemoveReceiver(v.ctx(), v.r.PathValue("receiver"))
}
