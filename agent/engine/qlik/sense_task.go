package qlik

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/engine"
)

// repositoryTask is a task in Qlik Sense's repository. It implements remoteTask.
type repositoryTask struct {
	client  *senseClient
	id      string
	out     output
	session string          // ID of the execution
	printed map[detail]bool // the details in the previous poll
}

// executionResult describes one of Qlik Sense's attempts to run a task.
type executionResult struct {
	Status            int
	StartTime         string // ISO 8601 in UTC, so it sorts as text
	ScriptLogLocation string
	Details           []detail
}

type detail struct{ DetailCreatedDate, Message string }

func (t *repositoryTask) start(ctx context.Context) error {
	if !isID(t.id) {
		return fail(engine.CodeBadRequest, "%q is not the ID of a task; copy it from the ID column under Tasks in the QMC", t.id)
	}
	var started struct{ Value string }
	path := "/qrs/task/" + t.id + "/start/synchronous"
	switch err := t.client.call(ctx, http.MethodPost, repositoryPort, path, &started); {
	case codeOf(err) == engine.CodeUnknown:
		return fail(engine.CodeUnknown, "Qlik Sense has no task %s", t.id)
	case err != nil:
		return err
	case started.Value == zeroID:
		return fail(engine.CodeRunning, "Qlik Sense did not start task %s; "+
			"check whether it is already running or disabled, and whether a scheduler and its app are available", t.id)
	case !isID(started.Value):
		return unexpected(path, "it has no execution ID")
	}
	t.session = started.Value
	t.out.print("Qlik Sense started execution " + t.session)
	return nil
}

// poll reads the execution's session, which exists until the last retry ends, and after that its results.
func (t *repositoryTask) poll(ctx context.Context) (bool, error) {
	var session struct{ ExecutionResult executionResult }
	err := t.client.call(ctx, http.MethodGet, repositoryPort, "/qrs/executionsession/"+t.session, &session)
	if err == nil {
		t.print(session.ExecutionResult.Details)
	}
	if codeOf(err) != engine.CodeUnknown {
		return false, err
	}
	const path = "/qrs/executionresult"
	var results []executionResult
	if err := t.client.call(ctx, http.MethodGet, repositoryPort, path+"?filter=ExecutionId%20eq%20"+t.session, &results); err != nil {
		return false, err
	}
	if len(results) == 0 {
		return false, unexpected(path, "the execution has no result")
	}
	last := slices.MaxFunc(results, func(a, b executionResult) int { return strings.Compare(a.StartTime, b.StartTime) })
	t.print(last.Details)
	const succeeded = 7
	outcome, failed := map[int]string{6: "was aborted", 8: "failed", 9: "was skipped", 11: "had an error", 12: "was reset"}[last.Status]
	switch {
	case last.Status == succeeded:
		return true, nil
	case !failed:
		return false, unexpected(path, fmt.Sprintf("status %d is not a known outcome", last.Status))
	case last.ScriptLogLocation != "":
		outcome += " (log: " + last.ScriptLogLocation + ")"
	}
	return true, fail(engine.CodeFailed, "the Qlik Sense task %s", outcome)
}

// print prints the details that are new. The repository returns all of them each time, in any order.
func (t *repositoryTask) print(details []detail) {
	slices.SortStableFunc(details, func(a, b detail) int { return strings.Compare(a.DetailCreatedDate, b.DetailCreatedDate) })
	before := t.printed
	t.printed = map[detail]bool{}
	for _, d := range details {
		if t.printed[d] = true; !before[d] {
			t.out.print(d.Message)
		}
	}
}

func (t *repositoryTask) stop(ctx context.Context) error {
	return t.client.call(ctx, http.MethodPost, repositoryPort, "/qrs/task/"+t.id+"/stop", nil)
}
