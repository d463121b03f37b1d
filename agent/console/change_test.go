package console

import (
	"net/http"
	"strings"
	"testing"
)

// TestBlankField: spaces, which browsers take for an answer, bring the form back with that field marked.
func TestBlankField(t *testing.T) {
	for address, form := range map[string]string{"sign-user-out": "user=+", "set-secret": "name=+&value=x", "describe-document": "document=&title=x"} {
		w := visitPage(t, testCluster(), http.MethodPost, "/console/"+address, form)
		if w.Code != http.StatusUnprocessableEntity || strings.Count(w.Body.String(), `aria-invalid="true"`) != 1 {
			t.Errorf("%s: status %d: %s", address, w.Code, w.Body)
		}
	}
}

// TestFormTooLong: the page says how much is too much.
func TestFormTooLong(t *testing.T) {
	w := visitPage(t, testCluster(), http.MethodPost, "/console/set-secret", "name=a&value="+strings.Repeat("x", maxForm))
	if w.Code != http.StatusRequestEntityTooLarge || !strings.Contains(w.Body.String(), "MiB") {
		t.Errorf("status %d: %s", w.Code, w.Body)
	}
}
