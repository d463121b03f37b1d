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

// Exit codes. They are part of the interface: see --help.
const (
	exitDone        = 0
	exitFailed      = 1
	exitUsage       = 2
	exitNoQuorum    = 3
	exitUnreachable = 4
	exitDenied      = 5
	exitIncomplete  = 6
	exitPermanent   = 78 // EX_CONFIG of sysexits(3): a supervisor must not try again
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

// usage is an error in the command line.
func usage(next, what string, args ...any) error {
	return &failure{exitUsage, fmt.Errorf(what, args...), next}
}

// failed is any other error with a next step.
func failed(next, what string, args ...any) error {
	return &failure{exitFailed, fmt.Errorf(what, args...), next}
}

// permanent is an error that a restart will not fix.
func permanent(next, what string, args ...any) error {
	return &failure{exitPermanent, fmt.Errorf(what, args...), next}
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
	f := explain(err)
	what := strings.TrimRight(f.what.Error(), "\n")
	fmt.Fprintln(p.stderr, "usher: "+what)
	if f.next != "" {
		fmt.Fprintln(p.stderr, "next: "+f.next)
	}
	return f.code
}

// explain finds the exit code and the next step for an error. All errors are printed here, and
// nowhere below.
func explain(err error) *failure {
	var f *failure
	var problem *api.Problem
	var refused *pki.JoinError
	var problems config.Problems
	switch {
	case errors.Is(err, errInterrupted):
		return &failure{exitFailed, errInterrupted, ""}
	case errors.As(err, &f):
		return f
	case errors.As(err, &problem):
		return explainProblem(err, problem)
	case errors.As(err, &refused):
		return joinFailure(err, refused)
	case errors.As(err, &problems):
		return &failure{exitPermanent, err, ""} // each problem names its own next step
	case isRemoved(err):
		return &failure{exitPermanent, err, "usher leave --purge clears the data directory, so that the machine can join again"}
	case diskFull(err): // before isPermanent: there may be room again
		return &failure{exitFailed, err, "make room on that file system: usher doctor shows how much is free"}
	case isDamaged(err):
		return &failure{exitPermanent, err, "look at the disk; then on another server usher join-token create --replace NODE, and here usher leave --purge and join with it: docs/runbook.md, A node's state is damaged"}
	case isRolledBack(err):
		return &failure{exitFailed, err, "start the agent again: it sets the old state aside and gets the cluster's"}
	case portBusy(err): // before isPermanent: the port may become free
		return &failure{exitFailed, err, "stop the program that has the port, or choose another one"}
	case portForbidden(err):
		return &failure{exitPermanent, err, "ports below 1024 need a privilege: install.sh --low-ports gives it to the service; or choose another port"}
	case isPermanent(err):
		return &failure{exitPermanent, err, "correct that, then start again; usher agent --print-config shows where each value comes from"}
	case errors.Is(err, api.ErrUnreachable) && errors.Is(err, fs.ErrPermission):
		return &failure{exitDenied, err, "the agent's socket is for root and the agent's user: use sudo, or --address with a token in USHER_TOKEN"}
	case errors.Is(err, api.ErrUnreachable):
		return &failure{exitUnreachable, err, "is the agent running? start it with usher agent, or name another one with --address"}
	case errors.Is(err, context.Canceled):
		return &failure{exitFailed, errors.New("interrupted"), ""}
	}
	return &failure{exitFailed, err, ""}
}

func explainProblem(err error, p *api.Problem) *failure {
	f := &failure{exitFailed, err, p.Next}
	switch p.Code {
	case api.CodeNoQuorum, api.CodeNotLeader:
		f.code = exitNoQuorum
		f.defaultNext("most servers must be up: see usher status")
	case api.CodeUnauthenticated:
		f.code = exitDenied
		f.defaultNext("give a token: set USHER_TOKEN, or --token-file FILE")
	case api.CodeDenied, api.CodeCrossOrigin:
		f.code = exitDenied
		f.defaultNext("use a token with a higher role: see usher token list")
	case api.CodeUnreachable:
		f.code = exitUnreachable
		f.defaultNext("see usher node list")
	case api.CodeUnknownOutcome, api.CodeTimeout:
		f.defaultNext("check whether it was done before you repeat it")
	case api.CodeNotFound:
		f.defaultNext("check the name: the list commands show what there is")
	case api.CodePrecondition, api.CodeConflict:
		f.defaultNext("somebody else has changed it: read it again, then repeat")
	case api.CodeInvalid:
		f.defaultNext("correct the value, then repeat")
	case api.CodeClosing, api.CodeBehind, api.CodeTooMany:
		f.defaultNext("try again in a moment, or ask another node with --address")
	case api.CodeNoSpace:
		f.defaultNext("make room on that node: usher library clean forgets past versions")
	case api.CodeInternal:
		f.defaultNext("read the log of the agent that answered")
	default: // a refusal by the state, which gives the reason
		f.defaultNext("see usher status, correct that, then repeat")
	}
	return f
}

// withNextStep adds a next step that fits the command to a refusal with this code, unless the API
// gave one.
func withNextStep(err error, code api.Code, next string) error {
	var p *api.Problem
	if errors.As(err, &p) && p.Code == code && p.Next == "" {
		return &failure{exitFailed, err, next}
	}
	return err
}

// defaultNext sets the next step unless the API gave one.
func (f *failure) defaultNext(next string) {
	if f.next == "" {
		f.next = next
	}
}
