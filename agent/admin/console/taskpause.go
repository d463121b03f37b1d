package console

import (
	"net/url"
	"strings"
)

func pauseDialog(v *request) (*dialog, error) {
	name := v.r.PathValue("task")
	return &dialog{
		Title: v.T("Pause %s?", name), Text: []string{v.T("Scheduled runs are skipped and are not caught up later. A run in progress continues, and you can still start the task manually.")},
		Fields:  []field{{Name: "reason", Label: v.T("Reason"), Hint: v.T("Month-end close")}},
		Command: command("usher", "task", "pause", name), Do: v.T("Pause"), Back: at("tasks", name),
	}, nil
}

func pause(v *request, form url.Values) (*pageModel, error) {
	name := v.r.PathValue("task")
	_, err := v.api.PauseTask(v.ctx(), name, form.Get("reason"))
	return redirectTo(at("tasks", name)), err
}

func resumeDialog(v *request) (*dialog, error) {
	name := v.r.PathValue("task")
	return &dialog{
		Title: v.T("Resume %s?", name), Text: []string{v.T("The task will run at its next scheduled time.")},
		Command: command("usher", "task", "resume", name), Do: v.T("Resume"), Back: at("tasks", name),
	}, nil
}

func resume(v *request, _ url.Values) (*pageModel, error) {
	name := v.r.PathValue("task")
	_, err := v.api.ResumeTask(v.ctx(), name)
	return redirectTo(at("tasks", name)), err
}

func deleteTaskDialog(v *request) (*dialog, error) {
	name := v.r.PathValue("task")
	return &dialog{
		Title: v.T("Delete %s?", name), Text: []string{v.T("Runs in progress will finish, and the run history is kept.")},
		Command: command("usher", "task", "remove", name), Do: v.T("Delete"), Danger: true, Back: at("tasks", name),
	}, nil
}

func deleteTask(v *request, _ url.Values) (*pageModel, error) {
	return redirectTo(at("tasks")), v.api.RemoveTask(v.ctx(), v.r.PathValue("task"))
}

// pauseSetting holds the reason why all schedules are paused. If it is empty, tasks run normally.
const pauseSetting = "scheduler.pause"

func pauseAllDialog(v *request) (*dialog, error) {
	return &dialog{
		Title: v.T("Pause all tasks?"), Text: []string{v.T("All scheduled runs are skipped until you resume, and are not caught up later. Runs in progress continue, and you can still start tasks manually.")},
		Fields:  []field{{Name: "reason", Label: v.T("Reason"), Hint: v.T("Month-end close"), Required: true}},
		Command: command("usher", "task", "pause", "--all", "--reason", "REASON"), Do: v.T("Pause all"), Back: at("tasks"),
	}, nil
}

func pauseAll(v *request, form url.Values) (*pageModel, error) {
	if strings.TrimSpace(form.Get("reason")) == "" { // an empty reason would not pause anything
		return nil, &fieldError{"reason", v.T("This field is required.")}
	}
	_, err := v.api.SetSetting(v.ctx(), pauseSetting, form.Get("reason"))
	return redirectTo(at("tasks")), err
}

func resumeAllDialog(v *request) (*dialog, error) {
	return &dialog{
		Title: v.T("Resume all tasks?"), Text: []string{v.T("Tasks will run at their next scheduled times. Individually paused tasks stay paused.")},
		Command: command("usher", "task", "resume", "--all"), Do: v.T("Resume all"), Back: at("tasks"),
	}, nil
}

func resumeAll(v *request, _ url.Values) (*pageModel, error) {
	_, err := v.api.UnsetSetting(v.ctx(), pauseSetting)
	return redirectTo(at("tasks")), err
}
