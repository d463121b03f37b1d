package command

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/hint"
)

// Exit codes. Scripts depend on them, and usher --help lists them.
const (
	ExitDone        = 0
	ExitFailed      = 1
	ExitUsage       = 2
	ExitNoQuorum    = 3
	ExitUnreachable = 4
	ExitDenied      = 5
	ExitIncomplete  = 6
	ExitRestart     = 75 // EX_TEMPFAIL in sysexits(3): a service manager must start the process again
	ExitPermanent   = 78 // EX_CONFIG in sysexits(3): a service manager must not restart the process
)

// errInterrupted means that a signal ended the wait for standard input. It takes precedence over
// errors that wrap it.
var errInterrupted = errors.New("interrupted")

// Failure is an error with an exit code and the next step for the user.
type Failure struct {
	Code int
	what error
	Next string
}

func (f *Failure) Error() string { return f.what.Error() }
func (f *Failure) Unwrap() error { return f.what }

// Usage returns an error for an invalid command line. next tells the user what to do; what and args format the message.
func Usage(next, what string, args ...any) error {
	return NewFailure(ExitUsage, fmt.Errorf(what, args...), next)
}

// NewFailure returns an error with the given exit code. next tells the user what to do, and may be empty.
func NewFailure(code int, err error, next string) *Failure {
	return &Failure{Code: code, what: err, Next: next}
}

// Failed returns an error with the general exit code 1. next tells the user what to do, and may be empty.
func Failed(next, what string, args ...any) error {
	return NewFailure(ExitFailed, fmt.Errorf(what, args...), next)
}

// Permanent returns an error that a restart will not fix. next tells the user what to do.
func Permanent(next, what string, args ...any) error {
	return NewFailure(ExitPermanent, fmt.Errorf(what, args...), next)
}

// flagError is called by the flag library for errors that ParseLine did not find.
func flagError(c *cli.Context, err error, _ bool) error {
	return Usage("see "+c.Command.HelpName+" --help", "%w", err)
}

// report prints an error and returns the exit code.
func (p *Program) report(err error) int {
	if err == nil {
		return ExitDone
	}
	f := p.Explain(err)
	what := strings.TrimRight(f.what.Error(), "\n")
	fmt.Fprintln(p.Stderr, "usher: "+what)
	if f.Next != "" {
		fmt.Fprintln(p.Stderr, "next: "+f.Next)
	}
	return f.Code
}

// Explain determines the exit code and the next step for an error. Commands return their errors instead of printing them, so every
// error passes through here.
func (p *Program) Explain(err error) *Failure {
	var f *Failure
	var problem *api.Problem
	var local *Failure
	if p.ExplainLocal != nil {
		local = p.ExplainLocal(err)
	}
	switch {
	case errors.Is(err, errInterrupted):
		return NewFailure(ExitFailed, errInterrupted, "")
	case errors.As(err, &f):
		return f
	case errors.As(err, &problem):
		return explainProblem(err, problem)
	case local != nil:
		return local
	case errors.Is(err, api.ErrUnreachable) && errors.Is(err, fs.ErrPermission):
		return NewFailure(ExitDenied, err,
			"only "+hint.Local().Superuser+" and the agent's user may use the agent's socket: use "+hint.Local().Privileged+
				", or --address with a token in USHER_TOKEN")
	case errors.Is(err, api.ErrUnreachable):
		if name := p.DevDir.Find(context.Background()); name != "" {
			return NewFailure(ExitUnreachable, err,
				"is that agent running? to use the development agent "+name+" instead, set USHER_ADDRESS to "+p.DevDir.Address(name))
		}
		start := "usher agent"
		if p.InstalledConfig() != "" {
			shell := hint.For(p.Facts.Windows)
			start = shell.Sudo + shell.Start
		}
		return NewFailure(ExitUnreachable, err,
			"is the agent running? start it with "+start+", or connect to another one with --address or usher login")
	case errors.Is(err, context.Canceled):
		return NewFailure(ExitFailed, errors.New("interrupted"), "")
	}
	return NewFailure(ExitFailed, err, "")
}

func explainProblem(err error, p *api.Problem) *Failure {
	f := NewFailure(ExitFailed, err, p.Next)
	switch p.Code {
	case api.CodeNoQuorum, api.CodeNotLeader:
		f.Code = ExitNoQuorum
		f.defaultNext("a majority of the voters must be up; see usher status")
	case api.CodeUnauthenticated:
		f.Code = ExitDenied
		f.defaultNext("provide a token with USHER_TOKEN or --token-file FILE")
	case api.CodeDenied, api.CodeCrossOrigin:
		f.Code = ExitDenied
		f.defaultNext("use a token with a higher role: see usher token list")
	case api.CodeUnreachable:
		f.Code = ExitUnreachable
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

// WithNextStep attaches next to err if err is an API error with the given code and has no next step of its own.
func WithNextStep(err error, code api.Code, next string) error {
	if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == code && p.Next == "" {
		return NewFailure(ExitFailed, err, next)
	}
	return err
}

// defaultNext sets the next step unless the API gave one.
func (f *Failure) defaultNext(next string) {
	if f.Next == "" {
		f.Next = next
	}
}
