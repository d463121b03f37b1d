package config

import (
	"strings"
	"testing"
)

func TestNamesFromOtherPlacesGetAnErrorThatNamesTheirPlace(t *testing.T) {
	for text, want := range map[string]string{
		"door:\n  compress: true\n":      "usher setting set door.compress VALUE",
		"door.compress: true\n":          "usher setting set door.compress VALUE",
		"session:\n  idle_timeout: 5m\n": "usher setting list session.",
		"applications: {}\n":             "usher cluster apply",
		"door:\n  listn: x\n":            "did you mean listen",
	} {
		if _, err := Load("usher.yaml", []byte(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Load(%q) = %v, want an error with %q", text, err, want)
		}
	}
}

func TestOnlyKeysOfTheNodeFileAreReportedAsNotSettings(t *testing.T) {
	for key, want := range map[string]bool{"door.tls": true, "log.level": false, "door.compress": false, "door.nothing": false} {
		if err := NotASetting(key); (err != nil) != want {
			t.Errorf("NotASetting(%q) = %v, want an error: %t", key, err, want)
		}
	}
}
