package console

import (
	"net/url"
	"strings"
)

func askPause(v *visit) (*question, error) {
	name := v.r.PathValue("task")
	return &question{
		Title: v.T("Pause %s?", name), Text: []string{v.T("Times that pass meanwhile are not made up for. What runs goes on, and you can still run it by hand.")},
		Fields:  []field{{Name: "reason", Label: v.T("Reason, for the others"), Hint: v.T("month end")}},
		Command: command("usher", "task", "pause", name), Do: v.T("Pause it"), Leave: v.T("Let it go on"), Back: at("tasks", name),
	}, nil
}

func pause(v *visit, form url.Values) (*sheet, error) {
	name := v.r.PathValue("task")
	_, err := v.api.PauseTask(v.ctx(), name, form.Get("reason"))
	return goTo(at("tasks", name)), err
}

func askResume(v *visit) (*question, error) {
	name := v.r.PathValue("task")
	return &question{
		Title: v.T("Resume %s?", name), Text: []string{v.T("It runs at its next time.")},
		Command: command("usher", "task", "resume", name), Do: v.T("Resume it"), Leave: v.T("Leave it paused"), Back: at("tasks", name),
	}, nil
}

func resume(v *visit, _ url.Values) (*sheet, error) {
	name := v.r.PathValue("task")
	_, err := v.api.ResumeTask(v.ctx(), name)
	return goTo(at("tasks", name)), err
}

func askDeleteTask(v *visit) (*question, error) {
	name := v.r.PathValue("task")
	return &question{
		Title: v.T("Delete %s?", name), Text: []string{v.T("What runs goes on to its end, and the history stays.")},
		Command: command("usher", "task", "remove", name), Do: v.T("Delete it"), Leave: v.T("Keep it"), Danger: true, Back: at("tasks", name),
	}, nil
}

func deleteTask(v *visit, _ url.Values) (*sheet, error) {
	return goTo(at("tasks")), v.api.RemoveTask(v.ctx(), v.r.PathValue("task"))
}

// pauseSetting says why no task runs by its schedule; empty: they do.
const pauseSetting = "scheduler.pause"

func askPauseAll(v *visit) (*question, error) {
	return &question{
		Title: v.T("Pause all tasks?"), Text: []string{v.T("No task runs by its schedule until you resume them. Times that pass are not made up for. What runs goes on, and you can still run one by hand.")},
		Fields:  []field{{Name: "reason", Label: v.T("Reason, for the others"), Hint: v.T("month end"), Must: true}},
		Command: command("usher", "task", "pause", "--all", "--reason", "REASON"), Do: v.T("Pause all"), Leave: v.T("Let them go on"), Back: at("tasks"),
	}, nil
}

func pauseAll(v *visit, form url.Values) (*sheet, error) {
	if strings.TrimSpace(form.Get("reason")) == "" { // which would pause nothing
		return nil, &fieldError{"reason", v.T("This is needed.")}
	}
	_, err := v.api.SetSetting(v.ctx(), pauseSetting, form.Get("reason"))
	return goTo(at("tasks")), err
}

func askResumeAll(v *visit) (*question, error) {
	return &question{
		Title: v.T("Resume all tasks?"), Text: []string{v.T("They run at their next times. Those that were paused one by one stay paused.")},
		Command: command("usher", "task", "resume", "--all"), Do: v.T("Resume all"), Leave: v.T("Leave them paused"), Back: at("tasks"),
	}, nil
}

func resumeAll(v *visit, _ url.Values) (*sheet, error) {
	_, err := v.api.UnsetSetting(v.ctx(), pauseSetting)
	return goTo(at("tasks")), err
}
