package fsm

import "testing"

func TestApplicationKindDependsOnlyOnThePathOfTheProbe(t *testing.T) {
	for probe, want := range map[string]ApplicationKind{
		AppsProbe: ServesApps, ShinyProbe: ServesPages, StreamlitProbe: ServesPages, "/health": ServesOther,
	} {
		for _, edited := range []string{probe, probe + " 200", "HEAD " + probe + " host=a.example", "/prefix" + probe, probe + "?full"} {
			if got := applicationKind(edited, "browser", "least-loaded"); got != want {
				t.Errorf("an application with the probe %q has the kind %d, want %d", edited, got, want)
			}
		}
	}
	if !applicationKind("tcp", "document", "").MayHaveAppData() {
		t.Error("apps with the probe tcp cannot have data, want them to keep their homes")
	}
}
