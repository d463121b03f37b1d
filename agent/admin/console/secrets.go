package console

import (
	"net/mail"
	"net/url"
	"slices"

	"github.com/ushercluster/usher/fsm"
)

// No page may contain a secret, and none can select a file. If a form returns without such a value, it requires the value again. Otherwise
// the empty field would mean "keep the old one", and the change would report a success.

// againField is the hidden field that names each field which the user has to fill in again.
const againField = "again"

// missingAgain returns the name of a field that the form has asked for again in vain, or "".
func missingAgain(form url.Values) string {
	for _, name := range form[againField] {
		if form.Get(name) == "" {
			return name
		}
	}
	return ""
}

// isLost reports whether the user has filled in a field whose value the returning form cannot keep.
func (f field) isLost(form url.Values) bool {
	if sent := form.Get(f.Name); sent != "" {
		isSecret := f.Kind == "password" || f.Name == addressField && isWebhook(sent)
		return isSecret || f.Kind == "file"
	}
	return slices.Contains(form[againField], f.Name)
}

// addressField holds the address of a receiver.
const addressField = "address"

// isWebhook reports whether the address of a receiver may be a URL, which is its only credential.
func isWebhook(address string) bool {
	_, err := mail.ParseAddress(address)
	return err != nil
}

// withoutSecrets replaces the secrets in a form with againField. It goes by the names of the fields, because a caller who is signed out
// cannot build the dialog.
func (v *request) withoutSecrets(form url.Values) url.Values {
	names := []string{"password", "secret"}
	if spec, isSetting := fsm.SchemaOf(v.r.PathValue("key")); !isSetting || spec.Type == fsm.TypeSecret {
		names = append(names, "value")
	}
	if isWebhook(form.Get(addressField)) {
		names = append(names, addressField)
	}

	for _, name := range names {
		if form.Get(name) != "" {
			form.Del(name)
			form.Add(againField, name)
		}
	}
	return form
}
