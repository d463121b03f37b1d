package console

import (
	"cmp"
	"net/url"
	"strings"

	"github.com/ushercluster/usher/agent/api"
)

// doorCertificates returns the table of the certificates that the doors share. If wanted is not nil, it selects the rows.
func (v *view) doorCertificates(wanted func(api.DoorCertificate) bool) (table, error) {
	all, err := api.All(v.ctx(), v.api.Certificates)
	t := table{
		Title: v.T("Certificates"), Of: v.T("Certificate"),
		Head:    []string{v.T("Hosts"), v.T("State"), v.T("Expires"), v.T("Next order")},
		None:    v.T("No certificates. Add your own, or turn on HTTPS for an application to obtain one automatically."),
		Buttons: v.buttons(button{Name: v.T("Add certificate"), Href: at("new-certificate"), Needs: "admin"}),
	}
	states := map[string]badge{
		api.CertificateValid: {"on", "on", v.T("valid")}, api.CertificateUnused: {"", "pause", v.T("unused")},
		api.CertificatePending: {"", "pause", v.T("being ordered")}, api.CertificateFailed: {"warn", "warn", v.T("failed")},
		api.CertificateExpiring: {"warn", "warn", v.T("expires soon")}, api.CertificateExpired: {"bad", "warn", v.T("expired")},
	}
	for _, c := range all.Items {
		if wanted != nil && !wanted(c) {
			continue
		}
		t.Rows = append(t.Rows, row{
			Name: c.Name, More: c.Issuer, Cells: []cell{
				{Text: strings.Join(c.Hosts, ", ")}, {Badge: states[c.State], More: c.Error},
				{Text: v.Day(c.Expires)}, {Text: v.When(c.NextOrder)},
			},
			Buttons: v.buttons(
				button{
					Name: v.T("Renew"), Href: at("certificates", c.Name, "renew"), Needs: "operator",
					Class: "quiet", Off: c.NextOrder.IsZero(),
				},
				button{Name: v.T("Delete"), Href: at("certificates", c.Name, "delete"), Needs: "admin", Class: "quiet"},
			),
		})
	}
	return t, err
}

func certificateDialog(v *request) (*dialog, error) {
	return &dialog{
		Title: v.T("Add certificate"), Text: []string{v.T("The key is stored encrypted and is never shown.")},
		Fields: []field{
			{Name: "certificate", Label: v.T("Certificate (PEM or PFX)"), Kind: "file", Required: true, Reselect: true},
			{Name: "private", Label: v.T("Private key, if it is a separate file"), Kind: "file", Reselect: true},
			{Name: "password", Label: v.T("Password of the PFX file"), Kind: "password"},
		},
		Command: command("usher", "cluster", "certificate", "add", "FILE", "KEY-FILE"), Do: v.T("Save"), Back: at("applications"),
	}, nil
}

func addCertificate(v *request, form url.Values) (*pageModel, error) {
	key := cmp.Or(form.Get("private"), form.Get("password"))
	files := api.CertificateFiles{Certificate: []byte(form.Get("certificate")), Key: []byte(key)}
	added, err := v.api.AddCertificate(v.ctx(), files)
	if err == nil && len(added.Warnings) > 0 {
		return v.warned(v.T("Certificate added"), at("applications"), added.Warnings), nil
	}
	return redirectTo(at("applications")), err
}

func renewCertificateDialog(v *request) (*dialog, error) {
	name := v.r.PathValue("certificate")
	return &dialog{
		Title: v.T("Order a certificate for %s now?", name), Text: []string{v.T("Public CAs allow only a few orders per host and week.")},
		Command: command("usher", "cluster", "certificate", "renew", name), Do: v.T("Renew"), Back: at("applications"),
	}, nil
}

func renewCertificate(v *request, _ url.Values) (*pageModel, error) {
	_, err := v.api.RenewCertificate(v.ctx(), v.r.PathValue("certificate"))
	return redirectTo(at("applications")), err
}

func deleteCertificateDialog(v *request) (*dialog, error) {
	name := v.r.PathValue("certificate")
	return &dialog{
		Title:   v.T("Delete the certificate %s?", name),
		Text:    []string{v.T("Browsers refuse its hosts until they have another certificate.")},
		Command: command("usher", "cluster", "certificate", "remove", name), Do: v.T("Delete"), Danger: true, Back: at("applications"),
	}, nil
}

func deleteCertificate(v *request, _ url.Values) (*pageModel, error) {
	return redirectTo(at("applications")), v.api.RemoveCertificate(v.ctx(), v.r.PathValue("certificate"))
}
