package qlik

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"strings"

	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/engine"
)

// View is the driver qlikview. It is safe for concurrent use.
type View struct {
	Dial            engine.DialFunc
	Roots           *x509.CertPool // for an https URL; nil is the system's
	URL             string         // of the management service; "" if the node has no credentials
	User            string
	PasswordFile    string
	EDXPasswordFile string // may be empty
}

// Load implements engine.Driver. QlikView reports no load, so the agent measures its process.
func (*View) Load(context.Context) (*engine.Report, error) {
	return nil, nil //nolint:nilnil // see engine.Driver
}

// CanReload implements engine.ProductDriver.
func (v *View) CanReload() bool { return v.URL != "" }

// Check implements engine.ProductDriver.
func (v *View) Check(ctx context.Context) (string, error) {
	c, err := v.open()
	if err != nil {
		return "", err
	}
	defer c.transport.CloseIdleConnections()
	if _, err := v.edxPassword(); err != nil {
		return "", err
	}
	if _, err := distributionServices(ctx, c); err != nil {
		return "", err
	}
	return "the QlikView Management Service accepts " + v.User, nil
}

// Reload implements engine.Driver. The document is the name or ID of a task with an EDX trigger.
func (v *View) Reload(ctx context.Context, r engine.ReloadRequest) (engine.ReloadResult, *engine.ReloadError) {
	return runReload(ctx, r, func(ctx context.Context, task string, out output) (string, error) {
		c, err := v.open()
		if err != nil {
			return "", err
		}
		defer c.transport.CloseIdleConnections()
		t := &edxTask{client: c, name: task, out: out}
		if t.password, err = v.edxPassword(); err != nil {
			return "", err
		}
		if t.services, err = distributionServices(ctx, c); err != nil {
			return "", err
		}
		err = follow(ctx, t, out)
		return t.status.describe(), err
	})
}

func (v *View) open() (*qmsClient, error) {
	if v.URL == "" {
		return nil, hint.WithPage(fail(engine.CodeNotOffered, "this node has no QlikView credentials, so it cannot start reloads"),
			"set engine.qlikview_management in its configuration", "docs/qlik/qlikview.md")
	}
	password, err := readCredential(v.PasswordFile, "engine.qlikview_password_file")
	if err != nil {
		return nil, err
	}
	const path = "/QMS/Service"
	return &qmsClient{
		transport: newTransport(v.Dial, &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: v.Roots}),
		url:       strings.TrimSuffix(strings.TrimRight(v.URL, "/"), path) + path, user: v.User, password: password,
	}, nil
}

func (v *View) edxPassword() (string, error) {
	if v.EDXPasswordFile == "" {
		return "", nil
	}
	return readCredential(v.EDXPasswordFile, "engine.qlikview_edx_password_file")
}

// distributionServices returns the IDs of the services that run tasks. There is at least one.
func distributionServices(ctx context.Context, c *qmsClient) ([]string, error) {
	var found struct {
		Publishers    []string `xml:"GetServicesResult>ServiceInfo>ID"`
		ReloadEngines []string `xml:"GetReloadEngineServicesResult>ServiceInfo>ID"`
	}
	err := c.call(ctx, "GetServices", &found, param{"serviceTypes", "QlikViewDistributionService"})
	if err != nil || len(found.Publishers) > 0 {
		return found.Publishers, err
	}
	// A site without a Publisher license has a reload engine instead, which GetServices omits.
	err = c.call(ctx, "GetReloadEngineServices", &found)
	if err == nil && len(found.ReloadEngines) == 0 {
		err = hint.With(fail(engine.CodeFailed, "QlikView lists no distribution service or reload engine"),
			"check System > Setup in its management console")
	}
	return found.ReloadEngines, err
}

// edxTask is a QlikView task with an external trigger. It implements remoteTask.
type edxTask struct {
	client         *qmsClient
	name, password string
	services       []string
	out            output

	service, execution string
	status             edxStatus // the last valid status
}

type edxStatus struct {
	TaskID                               string `xml:"TaskId"`
	TaskStatus, Summary, LogFileFullPath string
}

func (s edxStatus) describe() string {
	text := "QlikView reports " + s.TaskStatus
	if s.Summary != "" {
		text += fmt.Sprintf(": %.1000s", s.Summary)
	}
	if s.LogFileFullPath != "" {
		text += " (log: " + s.LogFileFullPath + ")"
	}
	return text
}

// start triggers the task on the first distribution service that has it.
func (t *edxTask) start(ctx context.Context) error {
	missing := fail(engine.CodeUnknown, "QlikView has no task %q; use the name or ID of a task, not of a document", t.name)
	for _, service := range t.services {
		var r struct {
			Result    string `xml:"TriggerEDXTaskResult>EDXTaskStartResult"`
			Execution string `xml:"TriggerEDXTaskResult>ExecId"`
		}
		err := t.client.call(ctx, "TriggerEDXTask", &r,
			param{"qdsID", service}, param{"taskNameOrID", t.name}, param{"password", t.password}, param{"variableName", ""})
		switch {
		case err != nil:
			return err
		case r.Result == "TaskNotFound": // Try the next distribution service, which may have the task.
		case r.Result == "FailedToContactDistributionService":
			missing = errors.New("QlikView cannot reach a distribution service; check that it is running")
		case r.Result == "Success" && isID(r.Execution):
			t.service, t.execution = service, r.Execution
			t.out.print("QlikView started execution " + r.Execution)
			return nil
		default:
			return startError(t.name, r.Result)
		}
	}
	return missing
}

func startError(task, result string) error {
	switch result {
	case "", "Success":
		return unexpected("TriggerEDXTask", "it has no result or no execution ID")
	case "TaskIsAlreadyRunning":
		return fail(engine.CodeRunning, "the QlikView task %q is already running", task)
	case "NoEDXTriggerFound":
		return fail(engine.CodeBadRequest, "the QlikView task %q has no matching trigger; "+
			"add the trigger On an External Event, and check engine.qlikview_edx_password_file", task)
	case "CouldNotDetermineTaskByName":
		return fail(engine.CodeUnknown, "the name %q does not identify one QlikView task; use the task's ID", task)
	}
	return fail(engine.CodeFailed, "QlikView did not start the task %q: %.100s", task, result)
}

func (t *edxTask) poll(ctx context.Context) (ended bool, err error) {
	var r struct {
		Status edxStatus `xml:"GetEDXTaskStatusResult"`
	}
	if err := t.client.call(ctx, "GetEDXTaskStatus", &r, param{"qdsID", t.service}, param{"executionID", t.execution}); err != nil {
		return false, err
	}
	switch status := r.Status.TaskStatus; status {
	case "Waiting", "Queued", "Running", "Aborting":
		if status != t.status.TaskStatus {
			t.out.print("QlikView reports " + status)
		}
	case "Completed", "Warning":
		ended = true
	case "Failed", "Disabled", "Unrunnable":
		ended, err = true, fail(engine.CodeFailed, "%s", r.Status.describe())
	default:
		return false, unexpected("GetEDXTaskStatus", fmt.Sprintf("the status is %q", status))
	}
	t.status = r.Status
	return ended, err
}

func (t *edxTask) stop(ctx context.Context) error {
	if !isID(t.status.TaskID) { // Only the status reveals the task's ID, so fetch it if it is not known yet.
		if _, err := t.poll(ctx); !isID(t.status.TaskID) {
			return cmp.Or(err, unexpected("GetEDXTaskStatus", "it has no task ID"))
		}
	}
	err := t.client.call(ctx, "AbortTask", &struct{}{}, param{"taskID", t.status.TaskID})
	// Qlik documents the role, but not whether its absence causes a fault or an HTTP status.
	refused := codeOf(err) == engine.CodeFailed || codeOf(err) == engine.CodeDenied
	if refused {
		return fmt.Errorf("%w; to abort tasks, %s needs the role Document Folder Administrator", err, t.client.user)
	}
	return err
}
