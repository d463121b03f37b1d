package presets

import "testing"

func TestKindDependsOnlyOnThePathOfTheProbe(t *testing.T) {
	kinds := map[string]Kind{"apps": Apps, "shiny": Pages, "streamlit": Pages}
	for name, preset := range All() {
		probe := preset[settingProbe]
		for _, edited := range []string{probe, probe + " 200", "HEAD " + probe + " host=a.example", "/prefix" + probe, probe + "?full"} {
			if got := kindOf(edited, preset["session.scope"], preset["placement.strategy"]); got != kinds[name] {
				t.Errorf("the preset %s with the probe %q has the kind %d, want %d", name, edited, got, kinds[name])
			}
		}
	}
	if !kindOf("tcp", "document", "").MayHaveAppData() {
		t.Error("apps with the probe tcp cannot have data, want them to keep their homes")
	}
}
