package fsm

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// The guide tells its readers to give each setting in its table to usher application set, unless the row has another command.
func TestGuideForOtherProxiesGivesApplicationsOnlyTheirSettings(t *testing.T) {
	guide, err := os.ReadFile("../docs/serve/from-nginx-or-haproxy.md")
	testkit.OK(t, err)

	// One row only says where some headers are accepted from.
	named, checked := regexp.MustCompile("(from )?`([a-z_]+\\.[a-z_]+)[`=]"), 0
	for line := range strings.Lines(string(guide)) {
		for _, match := range named.FindAllStringSubmatch(line, -1) {
			_, isSetting := SchemaOf(match[2])
			if !isSetting || match[1] != "" || line[0] != '|' {
				continue
			}

			checked++
			if !IsApplicationSetting(match[2]) {
				t.Errorf("usher application set refuses %s", match[2])
			}
		}
	}
	if checked < 10 {
		t.Errorf("only %d settings were found in the table", checked)
	}
}
