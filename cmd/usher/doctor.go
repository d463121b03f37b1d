package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/admin/doctor"
	"github.com/ushercluster/usher/agent/admin/doctor/examiner"
	"github.com/ushercluster/usher/agent/admin/doctor/probe"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/node/config"
)

func (h *host) doctorCommand() *cli.Command {
	return &cli.Command{
		Name: "doctor", Usage: "diagnose problems with this node",
		Description: fmt.Sprintf("Checks this node's configuration, data directory, certificates, ports, disk, memory and clock, its "+
			"connections to and from every other node, and the cluster's quorum, versions and engines. Prints one line per "+
			"check, with the next step for each problem. If the agent is running, it performs the checks. Otherwise the "+
			"command reads the configuration and the data directory itself, without changing them, and reports what it could "+
			"not check. It takes at most ten seconds.\n\n"+
			"Warnings: certificates that expire within %d days, clocks more than %s apart, less than 1 GiB or 10 %% of free "+
			"disk space, disk writes that take more than %s, fewer than %d file descriptors. Failures: expired certificates, "+
			"clocks more than %s apart, less than 256 MiB of free disk space, disk writes that take more than %s, an "+
			"unreachable node, an engine that is down, no quorum.\n\n"+
			"The exit code is 1 if any check failed, and otherwise 0, even if there are warnings.",
			int(doctor.CertificateWarning/(24*time.Hour)), doctor.ClockWarning, doctor.SyncWarning, doctor.FilesWarning, doctor.ClockFailed, doctor.SyncFailed),
		Flags:  configFlags("data-dir", "socket", "bind", "door", "advertise"),
		Action: h.doctor,
	}
}

// localExaminer examines this machine without its agent.
type localExaminer interface {
	Examine(ctx context.Context, cfg config.Config) doctor.Facts
	Unit(ctx context.Context) *doctor.Unit // returns nil if systemd does not manage the agent
	// Describe returns a description of the machine as JSON. Journal returns the service's last log lines, or nothing if there is
	// no systemd journal.
	Describe(ctx context.Context, dataDir string) ([]byte, error)
	Journal(ctx context.Context) ([]byte, error)
}

// systemExaminer implements localExaminer for the real machine.
type systemExaminer struct{}

func (systemExaminer) Examine(ctx context.Context, cfg config.Config) doctor.Facts {
	return examiner.Offline(ctx, cfg, examiner.Options{})
}

func (systemExaminer) Unit(ctx context.Context) *doctor.Unit { return probe.Unit(ctx) }

func (systemExaminer) Describe(ctx context.Context, dataDir string) ([]byte, error) {
	return probe.Describe(ctx, dataDir)
}

func (systemExaminer) Journal(ctx context.Context) ([]byte, error) { return probe.Journal(ctx) }

// doctorTimeout limits all checks together. responseTimeout limits the wait for the agent's first response.
const (
	doctorTimeout   = 10 * time.Second
	responseTimeout = 2 * time.Second
)

// doctorResult is what doctor prints as JSON.
type doctorResult struct {
	Node   *api.Ref       `json:"node"` // nil if no agent responded
	At     time.Time      `json:"at"`
	Failed int            `json:"failed"`
	Warned int            `json:"warnings"`
	Checks []api.Line     `json:"checks"`
	config *config.Config // nil if the configuration is invalid, or the agent is on another machine
}

func (h *host) doctor(c *cli.Context) error {
	if err := exactly(0).check(c); err != nil {
		return err
	}
	ctx, cancel := h.untilSignal(c.Context)
	defer cancel()
	a, err := h.runDoctor(ctx, c)
	if err != nil {
		return err
	}
	if err := h.emit(c, a, func(o *printer) { o.doctor(a.Checks) }); err != nil {
		return err
	}
	if a.Failed > 0 {
		return newFailure(exitFailed, fmt.Errorf("%s failed", plural(a.Failed, "check")), "follow the next steps above, beginning with the first")
	}
	return nil
}

// runDoctor asks the agent to check its node. If no local agent responds, it runs the offline checks itself.
func (h *host) runDoctor(ctx context.Context, c *cli.Context) (doctorResult, error) {
	ctx, cancel := context.WithTimeout(ctx, doctorTimeout)
	defer cancel()
	local := h.address(c) == "" || isSocket(h.address(c))
	file, cfg, err := h.fileConfig(c)
	if err != nil && !isConfigFault(err) {
		return doctorResult{}, err
	}
	if errors.Is(err, fs.ErrPermission) && local && !h.hasToken(c) {
		return doctorResult{}, newFailure(exitDenied, err, "run the command with sudo")
	}
	client, err2 := h.connectTo(ctx, c, cfg)
	if err2 != nil {
		return doctorResult{}, err2
	}
	defer client.Close()
	out := doctorResult{At: h.now().UTC()}
	if local {
		out.Checks = append(out.Checks, doctor.JudgeConfig(doctor.Config{Path: file, Err: err}))
		if err == nil {
			out.config = &cfg
		}
	}
	answers, err := probeAgent(ctx, client)
	switch {
	case err != nil:
		return doctorResult{}, err
	case answers:
		err = h.examineByAgent(ctx, client, &out, local)
	case !local:
		return doctorResult{}, fmt.Errorf("%w at %s", api.ErrUnreachable, client.Address())
	default:
		h.examineOffline(ctx, cfg, client.Address(), &out)
	}
	n := api.Tally(out.Checks)
	out.Failed, out.Warned = n[api.VerdictFailed], n[api.VerdictWarning]
	return out, err
}

// probeAgent reports whether an agent responds, even with an error.
func probeAgent(ctx context.Context, client *api.Client) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()
	_, err := client.Health(ctx)
	var refused *api.Problem
	switch {
	case err == nil, errors.As(err, &refused):
		return true, nil
	case errors.Is(err, fs.ErrPermission):
		return false, newFailure(exitDenied, err, "run it as root or as the agent's user: sudo usher ...")
	case errors.Is(err, api.ErrUnreachable):
		return false, nil
	}
	return false, err
}

func (h *host) examineByAgent(ctx context.Context, client *api.Client, out *doctorResult, local bool) error {
	r, err := client.Doctor(ctx)
	if isCode(err, api.CodeNotFound) {
		return failed("upgrade usher on that node and restart its agent", "the agent at %s is older than this command and cannot run the checks", client.Address())
	}
	if err != nil {
		return err
	}
	out.Node, out.At = &r.Node, r.At
	out.Checks = append(out.Checks, doctor.JudgeAgent(client.Address(), "", 0))
	if local {
		if unit := h.examiner.Unit(ctx); unit != nil {
			out.Checks = append(out.Checks, doctor.JudgeUnit(unit, true))
		}
	}
	out.Checks = append(out.Checks, r.Checks...)
	return nil
}

func (h *host) examineOffline(ctx context.Context, cfg config.Config, tried string, out *doctorResult) {
	unit := h.examiner.Unit(ctx)
	f := h.examiner.Examine(ctx, cfg)
	if unit != nil && unit.Limit > 0 {
		f.Files = &doctor.Files{Limit: unit.Limit, Open: -1}
	}
	holder := 0
	if f.Dir != nil {
		holder = f.Dir.Holder
	}
	out.Checks = append(out.Checks, doctor.JudgeAgent("", tried, holder), doctor.JudgeUnit(unit, false))
	out.Checks = append(out.Checks, doctor.Judge(f)...)
}

// verdict returns v padded to a fixed width, and colored if color is enabled.
func (o *printer) verdict(v api.Verdict) string {
	word := fmt.Sprintf("%-7s", string(v))
	color, painted := map[api.Verdict]string{api.VerdictOK: green, api.VerdictWarning: yellow, api.VerdictFailed: red}[v]
	if !painted || !o.color {
		return word
	}
	return color + word + plain
}

func (o *printer) doctor(checks []api.Line) {
	width := 0
	for _, l := range checks {
		width = max(width, len([]rune(printable(l.Check))))
	}
	for _, l := range checks {
		check := printable(l.Check)
		for len([]rune(check)) < width {
			check += " "
		}
		o.WriteString(o.verdict(l.Verdict) + "  " + check + "  " + printable(l.Seen) + "\n")
		if l.Next != "" {
			o.WriteString("         next: " + printable(l.Next) + "\n")
		}
	}
	n := api.Tally(checks)
	o.line("\n%s: %d ok, %s, %d failed, %d skipped", plural(len(checks), "check"), n[api.VerdictOK], plural(n[api.VerdictWarning], "warning"), n[api.VerdictFailed], n[api.VerdictSkipped])
}
