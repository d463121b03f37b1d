package main

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/engine/apps"
)

func TestValidateRecognizesEachKeyOfTheFileForApps(t *testing.T) {
	for field := range reflect.TypeFor[apps.Config]().Fields() {
		key := field.Tag.Get("json")
		if key == "" || key == "data" {
			continue
		}

		file := filepath.Join(t.TempDir(), "usher-apps.yaml")
		testkit.OK(t, os.WriteFile(file, []byte(key+": true\n"), 0o600))
		if _, out, errs := newFixture(t).Do("validate", file); !strings.Contains(out+errs, "belongs in usher-apps.yaml") {
			t.Errorf("usher validate says of %s: %s%s", key, out, errs)
		}
	}
}
