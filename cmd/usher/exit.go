package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/pki"
)

// Exit codes. Scripts depend on them, and usher --help lists them.
const (
	exitDone        = 0
	exitFailed      = 1
	exitUsage       = 2
	exitNoQuorum    = 3
	exitUnreachable = 4
	exitDenied      = 5
	exitIncomplete  = 6
	exitPermanent   = 78 // EX_CONFIG in sysexits(3): a service manager must not restart the process
)

// errInterrupted means that a signal ended the wait for standard input. It takes precedence over
// errors that wrap it.
var errInterrupted = errors.New("interrupted")

// failure is an error with an exit code and the next step for the user.
type failure struct {
	code int
	what error
	next string
}

func (f *failure) Error() string { return f.what.Error() }
func (f *failure) Unwrap() error { return f.what }

// usage returns an error for an invalid command line. next tells the user what to do; what and args format the message.
func usage(next, what string, args ...any) error {
	return newFailure(exitUsage, fmt.Errorf(what, args...), next)
}

// newFailure returns an error with the given exit code. next tells the user what to do, and may be empty.
func newFailure(code int, err error, next string) *failure {
	return &failure{code: code, what: err, next: next}
}

// failed returns an error with the general exit code 1. next tells the user what to do, and may be empty.
func failed(next, what string, args ...any) error {
	return newFailure(exitFailed, fmt.Errorf(what, args...), next)
}

// permanent returns an error that a restart will not fix. next tells the user what to do.
func permanent(next, what string, args ...any) error {
	return newFailure(exitPermanent, fmt.Errorf(what, args...), next)
}

// flagError is called by the flag library for errors that parseLine did not find.
func flagError(c *cli.Context, err error, _ bool) error {
	return usage("see "+c.Command.HelpName+" --help", "%w", err)
}

// report prints an error and returns the exit code.
func (p *program) report(err error) int {
	if err == nil {
		return exitDone
	}
	f := p.explain(err)
	what := strings.TrimRight(f.what.Error(), "\n")
	fmt.Fprintln(p.stderr, "usher: "+what)
	if f.next != "" {
		fmt.Fprintln(p.stderr, "next: "+f.next)
	}
	return f.code
}

// explain determines the exit code and the next step for an error. Commands return their errors instead of printing them, so every
// error passes through here.
func (p *program) explain(err error) *failure {
	var f *failure
	var problem *api.Problem
	var local *failure
	if p.explainLocal != nil {
		local = p.explainLocal(err)
	}
	switch {
	case errors.Is(err, errInterrupted):
		return newFailure(exitFailed, errInterrupted, "")
	case errors.As(err, &f):
		return f
	case errors.As(err, &problem):
		return explainProblem(err, problem)
	case local != nil:
		return local
	case errors.Is(err, api.ErrUnreachable) && errors.Is(err, fs.ErrPermission):
		return newFailure(exitDenied, err, "only root and the agent's user may use the agent's socket: use sudo, or --address with a token in USHER_TOKEN")
	case errors.Is(err, api.ErrUnreachable):
		return newFailure(exitUnreachable, err, "is the agent running? start it with usher agent, or connect to another one with --address")
	case errors.Is(err, context.Canceled):
		return newFailure(exitFailed, errors.New("interrupted"), "")
	}
	return newFailure(exitFailed, err, "")
}

func explainProblem(err error, p *api.Problem) *failure {
	f := newFailure(exitFailed, err, p.Next)
	switch p.Code {
	case api.CodeNoQuorum, api.CodeNotLeader:
		f.code = exitNoQuorum
		f.defaultNext("a majority of the voters must be up; see usher status")
	case api.CodeUnauthenticated:
		f.code = exitDenied
		f.defaultNext("provide a token with USHER_TOKEN or --token-file FILE")
	case api.CodeDenied, api.CodeCrossOrigin:
		f.code = exitDenied
		f.defaultNext("use a token with a higher role: see usher token list")
	case api.CodeUnreachable:
		f.code = exitUnreachable
		f.defaultNext("see usher node list")
	case api.CodeUnknownOutcome, api.CodeTimeout:
		f.defaultNext("check whether the change took effect before you try again")
	case api.CodeNotFound:
		f.defaultNext("check the name with the corresponding list command")
	case api.CodePrecondition, api.CodeConflict:
		f.defaultNext("someone else changed it in the meantime; check its current state, then try again")
	case api.CodeInvalid:
		f.defaultNext("correct the value and try again")
	case api.CodeClosing, api.CodeBehind, api.CodeTooMany:
		f.defaultNext("try again in a moment, or connect to another node with --address")
	case api.CodeNoSpace:
		f.defaultNext("free up disk space on that node; usher library clean deletes past versions of files")
	case api.CodeInternal:
		f.defaultNext("check the log of the agent that returned this error")
	default: // the state machine rejected the command, and its message gives the reason
		f.defaultNext("check usher status, fix the problem and try again")
	}
	return f
}

// withNextStep attaches next to err if err is an API error with the given code and has no next step of its own.
func withNextStep(err error, code api.Code, next string) error {
	var p *api.Problem
	if errors.As(err, &p) && p.Code == code && p.Next == "" {
		return newFailure(exitFailed, err, next)
	}
	return err
}

// defaultNext sets the next step unless the API gave one.
func (f *failure) defaultNext(next string) {
	if f.next == "" {
		f.next = next
	}
}

// explainNodeError determines the exit code and the next step for an error of the local node. It returns nil for other errors.
func explainNodeError(err error) *failure {
	var refused *pki.JoinError
	var problems config.Problems
	switch {
	case errors.As(err, &refused):
		return joinFailure(err, refused)
	case errors.As(err, &problems):
		return newFailure(exitPermanent, err, "") // each problem names its own next step
	case isRemoved(err):
		return newFailure(exitPermanent, err, "usher leave --purge clears the data directory, so that the machine can join again")
	case diskFull(err): // checked before isPermanent, because space may be freed
		return newFailure(exitFailed, err, "free up space on that file system; usher doctor shows how much is left")
	case isDamaged(err):
		return newFailure(exitPermanent, err, "check the disk; then run usher join-token create --replace NODE on another node, run "+
			"usher leave --purge here, and join with that token; see docs/runbook.md, A node's state is damaged")
	case isRolledBack(err):
		return newFailure(exitFailed, err, "start the agent again: it will set its old state aside and fetch the current state from the cluster")
	case portBusy(err): // checked before isPermanent, because the port may become free
		return newFailure(exitFailed, err, "stop the program that is using the port, or choose another port")
	case portForbidden(err):
		return newFailure(exitPermanent, err, "ports below 1024 require a privilege; grant it to the service with install.sh --low-ports, or choose another port")
	case isPermanent(err):
		return newFailure(exitPermanent, err, "fix the problem and start again; usher agent --print-config shows where each value comes from")
	}
	return nil
}
