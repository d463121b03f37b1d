package fsm

import (
	"encoding/base64"
	"math"
	"strings"
	"testing"
)

// TestPictures checks that image settings are stored in canonical form, that the largest image fits in a command, and that the
// audit log omits the image data.
func TestPictures(t *testing.T) {
	const key = "site.logo"
	address := func(kind string, bytes int) string {
		return "data:image/" + kind + ";base64," + base64.StdEncoding.EncodeToString([]byte(strings.Repeat("x", bytes)))
	}
	largest := address("svg+xml", 32<<10)
	for value, good := range map[string]bool{
		"": true, address("png", 1): true, address("jpeg", 2): true, largest: true, address("png", 32<<10+1): false, address("png", 1<<20): false, address("png", 0): false,
		address("gif", 1): false, "data:text/html;base64,eA==": false, "data:image/png,x": false, "data:image/png;base64,?": false, "logo.png": false, "data:image/png;base64,eA==\" onerror=\"": false,
	} {
		if got, err := Canonical(key, value); (err == nil) != good || good && got != value {
			t.Errorf("%.60q: %.60q, %v", value, got, err)
		}
	}
	if got, err := Canonical(key, "data:image/png;base64,eH\nh4"); err != nil || got != "data:image/png;base64,eHh4" {
		t.Errorf("in lines: %q, %v", got, err)
	}
	r := newReplica(t).init()
	r.upgrade(levelSignIn)
	r.must(&SetSetting{Key: key, Value: largest})
	r.must(&PutApplication{Application: Application{Name: "bi", Hosts: []string{"bi.example"}, Engines: []string{"bi*"}, Settings: []Pair{{key, largest}}}})
	if got := TextKey(key).In(r.f.View()); got != largest {
		t.Errorf("stored: %.60q", got)
	}
	r.must(&SetSetting{Key: key, Value: address("png", 4)})
	var changes []string
	for a := range r.f.View().AuditBefore(math.MaxUint64) {
		for _, c := range a.Changes {
			changes = append(changes, c.Before+" > "+c.After)
		}
	}
	if want := "image/svg+xml 2659ea0f (32768 bytes) > image/png a672e902 (4 bytes)"; len(changes) == 0 || changes[0] != want {
		t.Errorf("the audit has %.300q, want %q first", changes, want)
	}
}
