package doctor

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/hint"
)

// JudgeConfig returns the report line for the configuration file. It is separate from Judge because only the command knows which
// file was used.
func JudgeConfig(c Config) api.Line {
	const check = "configuration"
	switch {
	case c.Err != nil:
		where := ""
		if c.Path != "" && !strings.Contains(c.Err.Error(), c.Path) {
			where = c.Path + ": "
		}
		return ok(check, "%s%s", where, oneLine(c.Err)).As(api.VerdictFailed, "correct the configuration; usher validate FILE checks "+
			"a file, and usher agent --print-config shows where each value comes from")
	case c.Path == "":
		return ok(check, "no file; the configuration from flags, environment and defaults is valid")
	}
	return ok(check, "%s is valid", c.Path)
}

// JudgeAgent returns the report line for the agent process. answered is the address at which the agent responded, if any, and tried
// is the address that was dialed without success. holder is the ID of the process that has locked the data directory, or 0.
func JudgeAgent(answered, tried string, holder int) api.Line {
	const check = "agent"
	switch {
	case answered != "":
		return ok(check, "responds at %s", answered)
	case holder > 0:
		return ok(check, "process %d has locked the data directory, but no agent responds at %s", holder, tried).As(api.VerdictFailed,
			fmt.Sprintf("the agent is starting, stopping or hung: check "+hint.Local().ProcessF+", and restart "+
				"it if it does not recover", holder))
	}
	return ok(check, "no agent responds at %s", tried).As(api.VerdictFailed,
		"start the agent: "+hint.Local().Start+"; if it exits, "+hint.Local().Log+" shows why")
}

func directory(f Facts) []api.Line {
	const check = "data directory"
	d := f.Dir
	switch {
	case d == nil:
		return f.unknown(check)
	case d.Err != nil:
		return one(ok(check, "%s: %s", d.Path, oneLine(d.Err)).As(api.VerdictFailed,
			"make the directory readable by the agent's user, or specify the correct one with --data-dir"))
	case d.Unfinished:
		return one(ok(check, "%s: a recovery was interrupted just before it finished", d.Path).As(api.VerdictFailed,
			"run usher recover again to resume the recovery"))
	case d.HasACL:
		return one(judgeReaders(check, d))
	case len(d.Loose) > 0:
		first := d.Loose[0]
		mode := "600"
		if first.Mode.IsDir() {
			mode = "700"
		}
		return one(ok(check, "%s has mode %04o%s: other users of this machine may be able to read secrets", first.Path, first.Mode.Perm(),
			more(len(d.Loose)-1)).As(
			api.VerdictFailed, "run: chmod "+mode+" "+first.Path+"; then consider who may have read the keys"))
	case len(d.Foreign) > 0:
		return one(ok(check, "%s does not belong to %s, the directory's owner%s", d.Foreign[0], d.Owner, more(len(d.Foreign)-1)).As(
			api.VerdictWarning, "run: chown -R "+d.Owner+": "+d.Path))
	}
	owner := ""
	if d.Owner != "" {
		owner = ", owned by " + d.Owner
	}
	return one(ok(check, "%s%s, mode %04o", d.Path, owner, d.Mode.Perm()))
}

// judgeReaders returns the report line on which other Windows accounts can access the data directory. Access by a group of ordinary
// users fails the check. Access by a single account is only a warning, because the account may belong to a backup program.
func judgeReaders(check string, d *Dir) api.Line {
	if len(d.Readers) == 0 {
		return ok(check, "%s is accessible only to its owner, administrators and the service", d.Path)
	}
	r := d.Readers[max(slices.IndexFunc(d.Readers, func(r Reader) bool { return r.Public }), 0)]
	return withVerdict(ok(check, "%s can access %s%s", r.Name, r.Path, more(len(d.Readers)-1)), r.Public, true,
		fmt.Sprintf("run: icacls '%[1]s' /inheritance:d; icacls '%[1]s' /remove:g '*%[2]s'; then consider who may have read the keys",
			strings.ReplaceAll(r.Path, "'", "''"), r.SID))
}

func more(n int) string {
	if n <= 0 {
		return ""
	}
	return fmt.Sprintf(" (and %d more)", n)
}

const (
	renews    = "a running agent renews the certificate well in advance: start the agent, or check its log for renewal errors"
	joinAgain = "rejoin the cluster: run usher join-token create --replace NODE on another node, then usher leave --purge and usher " +
		"join on this one; see " + replacePage
)

func certificates(f Facts) []api.Line {
	i := f.Identity
	switch {
	case i == nil:
		return append(f.unknown("identity"), f.unknown("certificate authority")...)
	case i.Joining:
		return []api.Line{
			ok("identity", "this machine has begun to join a cluster, but no node has admitted it yet").As(api.VerdictFailed,
				"the output of usher join or usher agent says why; check the join address, and that its cluster port is reachable from here"),
			skipped("certificate authority", "this machine is not a node yet"),
		}
	case i.Err != nil:
		return []api.Line{
			ok("identity", "%s", oneLine(i.Err)).As(api.VerdictFailed, "restore the file from a backup of this directory, or "+joinAgain).
				With(api.Action{Page: replacePage}),
			skipped("certificate authority", "the node's identity could not be loaded"),
		}
	}
	left, ca := i.Ends.Sub(f.Now), i.CAEnds.Sub(f.Now)
	own := withVerdict(ok("identity", "node %s, certificate expires in %s (%s)", i.ID.Short(), days(left), day(i.Ends)), false,
		left < RenewalWarning, renews)
	if left <= 0 {
		own = ok("identity", "the certificate of node %s expired on %s: other nodes reject its connections", i.ID.Short(),
			day(i.Ends)).As(api.VerdictFailed,
			"check this machine's clock, then start the agent to renew the certificate; if the log shows that renewal fails, "+joinAgain).
			With(api.Action{Page: replacePage})
	}
	authority := withVerdict(ok("certificate authority", "expires in %s (%s)", days(ca), day(i.CAEnds)), false, ca < CertificateWarning,
		"rotate the CA while all nodes are up: usher ca rotate")
	if ca <= 0 {
		authority = ok("certificate authority", "expired on %s: nodes reject each other's connections", day(i.CAEnds)).As(api.VerdictFailed,
			"check this machine's clock; if it is correct, save the settings and tasks, then create a new cluster")
	}
	return []api.Line{own, authority}
}

// servedCertificates returns a report line for each configured door or API certificate.
func servedCertificates(f Facts) []api.Line {
	var out []api.Line
	for _, c := range f.Certificates {
		left, renew := c.Ends.Sub(f.Now), "write a renewed certificate to the same file; the agent reloads it automatically"
		switch {
		case c.Err != nil:
			out = append(out,
				ok(c.Name, "%s: %s", c.Path, oneLine(c.Err)).As(api.VerdictFailed,
					"put the certificate at that path and make it readable by the agent's user, or specify the correct file with "+c.Flag))
		case left <= 0:
			out = append(out, ok(c.Name, "%s expired on %s: clients reject it", c.Path, day(c.Ends)).As(api.VerdictFailed, renew))
		default:
			out = append(out,
				withVerdict(ok(c.Name, "%s expires in %s (%s)", c.Path, days(left), day(c.Ends)), false, left < CertificateWarning, renew))
		}
	}
	return out
}

func day(t time.Time) string { return t.UTC().Format(time.DateOnly) }

func ports(f Facts) []api.Line {
	if f.Ports == nil {
		return append(f.unknown("cluster port"), f.unknown("door")...)
	}
	var out []api.Line
	for _, p := range f.Ports {
		switch {
		case f.Offline != "" && p.Err == nil:
			out = append(out, ok(p.Name, "%s is in use by a process other than this node's agent", p.Addr).As(api.VerdictFailed,
				"find the process with "+hint.Local().Ports+" and stop it, or choose another port with "+p.Flag))
		case f.Offline != "":
			out = append(out, skipped(p.Name, p.Addr+" is free; "+f.Offline))
		case p.Err != nil:
			out = append(out,
				ok(p.Name, "%s does not respond: %s", p.Addr, oneLine(p.Err)).As(api.VerdictFailed,
					"check the log ("+hint.Local().Log+") and restart the agent"))
		default:
			out = append(out, ok(p.Name, "listening on %s", p.Addr))
		}
	}
	return out
}

func address(f Facts) []api.Line {
	const check = "advertised address"
	a := f.Address
	switch {
	case a == nil:
		return f.unknown(check)
	case a.Err != nil:
		return one(ok(check, "%s", oneLine(a.Err)).As(api.VerdictFailed,
			"specify the address with --advertise, or with cluster.advertise in the configuration file"))
	case a.Here:
		return one(ok(check, "%s belongs to this machine", a.Addr))
	}
	return one(ok(check, "%s is not assigned to any of this machine's interfaces", a.Addr).As(api.VerdictWarning,
		"this is expected if NAT forwards the address to this machine; otherwise correct cluster.advertise and restart the agent"))
}

func names(f Facts) []api.Line {
	const check = "names"
	if f.Names == nil {
		return f.unknown(check)
	}
	var good, bad []string
	for _, n := range f.Names {
		if n.Err != nil {
			bad = append(bad, fmt.Sprintf("%s (%s): %s", n.Host, n.Key, oneLine(n.Err)))
			continue
		}
		good = append(good, n.Host)
	}
	switch {
	case len(bad) > 0:
		return one(ok(check, "cannot be resolved: %s", strings.Join(bad, "; ")).As(api.VerdictFailed,
			"check the machine's name resolution (getent hosts NAME), or use IP addresses in the configuration"))
	case len(good) == 0:
		return one(ok(check, "the configuration contains no host names to resolve"))
	}
	return one(ok(check, "resolved: %s", strings.Join(good, ", ")))
}
