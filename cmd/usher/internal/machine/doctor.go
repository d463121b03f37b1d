package machine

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
	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/cmd/usher/internal/cluster"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

func (h *Host) doctorCommand() *cli.Command {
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
			int(doctor.CertificateWarning/(24*time.Hour)), doctor.ClockWarning, doctor.SyncWarning, doctor.FilesWarning,
			doctor.ClockFailed, doctor.SyncFailed),
		Flags:  command.ConfigFlags("data-dir", "socket", "bind", "door", "advertise"),
		Action: h.doctor,
	}
}

// Examiner examines this machine without its agent.
type Examiner interface {
	Examine(ctx context.Context, cfg config.Config) doctor.Facts
	Unit(ctx context.Context) *doctor.Unit // returns nil if systemd does not manage the agent
	// Describe returns a description of the machine as JSON. Journal returns the service's last log lines, or nothing if there is
	// no systemd journal.
	Describe(ctx context.Context, dataDir string) ([]byte, error)
	Journal(ctx context.Context) ([]byte, error)
}

// systemExaminer implements Examiner for the real machine.
type systemExaminer struct{}

func (systemExaminer) Examine(ctx context.Context, cfg config.Config) doctor.Facts {
	return examiner.Offline(ctx, cfg, examiner.Options{})
}

func (systemExaminer) Unit(ctx context.Context) *doctor.Unit { return probe.Unit(ctx) }

func (systemExaminer) Describe(ctx context.Context, dataDir string) ([]byte, error) {
	return probe.Describe(ctx, dataDir)
}

func (systemExaminer) Journal(ctx context.Context) ([]byte, error) { return probe.Journal(ctx) }

// DoctorResult is what doctor prints as JSON.
type DoctorResult struct {
	Node   *api.Ref       `json:"node"` // nil if no agent responded
	At     time.Time      `json:"at"`
	Failed int            `json:"failed"`
	Warned int            `json:"warnings"`
	Checks []api.Line     `json:"checks"`
	config *config.Config // nil if the configuration is invalid, or the agent is on another machine
}

func (h *Host) doctor(c *cli.Context) error {
	if err := command.Exactly(0).Check(c); err != nil {
		return err
	}
	ctx, cancel := h.UntilSignal(c.Context)
	defer cancel()
	a, err := h.runDoctor(ctx, c)
	if err != nil {
		return err
	}
	if err := h.Emit(c, a, func(o *output.Printer) { o.Checks(a.Checks) }); err != nil {
		return err
	}
	if a.Failed > 0 {
		return command.NewFailure(command.ExitFailed, fmt.Errorf("%s failed", output.Plural(a.Failed, "check")),
			"follow the next steps above, beginning with the first")
	}
	return nil
}

// runDoctor asks the agent to check its node. If no local agent responds, it runs the offline checks itself.
func (h *Host) runDoctor(ctx context.Context, c *cli.Context) (DoctorResult, error) {
	ctx, cancel := context.WithTimeout(ctx, cluster.DoctorTimeout)
	defer cancel()
	local := h.Address(c) == "" || command.IsSocket(h.Address(c))
	file, cfg, err := fileConfig(h.Program, c)
	if err != nil && !isConfigFault(err) {
		return DoctorResult{}, err
	}
	if errors.Is(err, fs.ErrPermission) && local && !h.HasToken(c) {
		return DoctorResult{}, command.NewFailure(command.ExitDenied, err, "run the command with "+hint.Local().Privileged)
	}
	client, err2 := h.ConnectTo(ctx, c, cfg)
	if err2 != nil {
		return DoctorResult{}, err2
	}
	defer client.Close()
	out := DoctorResult{At: h.Now().UTC()}
	if local {
		out.Checks = append(out.Checks, doctor.JudgeConfig(doctor.Config{Path: file, Err: err}))
		if err == nil {
			out.config = &cfg
		}
	}
	answers, err := probeAgent(ctx, client)
	switch {
	case err != nil:
		return DoctorResult{}, err
	case answers:
		err = h.examineByAgent(ctx, client, &out, local)
	case !local:
		return DoctorResult{}, fmt.Errorf("%w at %s", api.ErrUnreachable, client.Address())
	default:
		h.examineOffline(ctx, cfg, client.Address(), &out)
	}
	n := api.Tally(out.Checks)
	out.Failed, out.Warned = n[api.VerdictFailed], n[api.VerdictWarning]
	return out, err
}

// probeAgent reports whether an agent responds, even with an error.
func probeAgent(ctx context.Context, client *api.Client) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, cluster.ResponseTimeout)
	defer cancel()
	_, err := client.Health(ctx)
	var refused *api.Problem
	switch {
	case err == nil, errors.As(err, &refused):
		return true, nil
	case errors.Is(err, fs.ErrPermission):
		return false, command.NewFailure(command.ExitDenied, err,
			"run it as "+hint.Local().Superuser+" or as the agent's user: "+hint.Local().Sudo+"usher ...")
	case errors.Is(err, api.ErrUnreachable):
		return false, nil
	}
	return false, err
}

func (h *Host) examineByAgent(ctx context.Context, client *api.Client, out *DoctorResult, local bool) error {
	r, err := client.Doctor(ctx)
	if err != nil {
		return err
	}
	out.Node, out.At = &r.Node, r.At
	out.Checks = append(out.Checks, doctor.JudgeAgent(client.Address(), "", 0))
	if local {
		if unit := h.Examiner.Unit(ctx); unit != nil {
			out.Checks = append(out.Checks, doctor.JudgeUnit(unit, true))
		}
	}
	out.Checks = append(out.Checks, r.Checks...)
	return nil
}

func (h *Host) examineOffline(ctx context.Context, cfg config.Config, tried string, out *DoctorResult) {
	unit := h.Examiner.Unit(ctx)
	f := h.Examiner.Examine(ctx, cfg)
	if unit != nil && unit.Limit > 0 {
		f.Files = &doctor.Files{Limit: unit.Limit, Open: -1}
	}
	holder := 0
	if f.Dir != nil {
		holder = f.Dir.Holder
	}

	// A join holds the directory's lock, and no agent responds until it is done, so advice to start or restart one would mislead.
	isJoining := f.Identity != nil && f.Identity.Joining
	if !isJoining {
		out.Checks = append(out.Checks, doctor.JudgeAgent("", tried, holder), doctor.JudgeUnit(unit, false))
	}
	out.Checks = append(out.Checks, doctor.Judge(f)...)
}
