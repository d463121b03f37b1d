package console

import (
	"net/http"
	"strings"
	"testing"
)

// Browsers accept spaces in a required field. The console must show the form again with an error on that field.
func TestBlankField(t *testing.T) {
	for address, form := range map[string]string{"sign-user-out": "user=+", "set-secret": "name=+&value=x", "describe-document": "document=&title=x", "pause-tasks": "reason=+"} {
		w := visitPage(t, testCluster(), http.MethodPost, "/console/"+address, form)
		if w.Code != http.StatusUnprocessableEntity || strings.Count(w.Body.String(), `aria-invalid="true"`) != 1 {
			t.Errorf("%s: status %d: %s", address, w.Code, w.Body)
		}
	}
}

// The error page for an oversized form states the size limit.
func TestFormTooLong(t *testing.T) {
	w := visitPage(t, testCluster(), http.MethodPost, "/console/set-secret", "name=a&value="+strings.Repeat("x", maxForm))
	if w.Code != http.StatusRequestEntityTooLarge || !strings.Contains(w.Body.String(), "MiB") {
		t.Errorf("status %d: %s", w.Code, w.Body)
	}
}

// The command shown in a form must include the arguments without which it would change a different object.
func TestCommandNamesWhatItChanges(t *testing.T) {
	for address, words := range map[string]string{
		"seats/ada/release?document=sales": "release ada --document sales",
		"move-central?to=bi2":              "central move bi2",
	} {
		if w := visitPage(t, testCluster(), http.MethodGet, "/console/"+address, ""); !strings.Contains(w.Body.String(), words) {
			t.Errorf("%s: status %d: %s", address, w.Code, w.Body)
		}
	}
}
