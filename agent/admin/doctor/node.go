package doctor

import (
	"fmt"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// JudgeConfig is the line of a configuration file. It stands alone, because only the
// command knows the file.
func JudgeConfig(c Config) api.Line {
	const check = "configuration"
	switch {
	case c.Err != nil:
		where := ""
		if c.Path != "" && !strings.Contains(c.Err.Error(), c.Path) {
			where = c.Path + ": "
		}
		return ok(check, "%s%s", where, oneLine(c.Err)).As(api.VerdictFailed, "correct it; usher validate FILE checks a file, usher agent --print-config shows where each value comes from")
	case c.Path == "":
		return ok(check, "no file; what flags, environment and defaults say is valid")
	}
	return ok(check, "%s is valid", c.Path)
}

// JudgeAgent is the line about the agent itself. answered is the address where it
// answered, tried the one where it did not, holder the process that holds the data
// directory (0: none).
func JudgeAgent(answered, tried string, holder int) api.Line {
	const check = "agent"
	switch {
	case answered != "":
		return ok(check, "answers at %s", answered)
	case holder > 0:
		return ok(check, "process %d holds the data directory, and nobody answers at %s", holder, tried).As(api.VerdictFailed,
			fmt.Sprintf("it starts, stops or hangs: look with systemctl status usher and ps -o stat,wchan %d, and restart it if it does not come to itself", holder))
	}
	return ok(check, "nobody answers at %s", tried).As(api.VerdictFailed, "start it: systemctl start usher; then journalctl -u usher says why it ends, if it does")
}

func directory(f Facts) []api.Line {
	const check = "data directory"
	d := f.Dir
	switch {
	case d == nil:
		return f.unknown(check)
	case d.Err != nil:
		return one(ok(check, "%s: %s", d.Path, oneLine(d.Err)).As(api.VerdictFailed, "make it readable to the agent's user, or name the right one with --data-dir"))
	case d.Unfinished:
		return one(ok(check, "%s: a recovery was cut short right before its end", d.Path).As(api.VerdictFailed, "run usher recover again: it goes on where it was cut"))
	case len(d.Loose) > 0:
		first := d.Loose[0]
		mode := "600"
		if first.Mode.IsDir() {
			mode = "700"
		}
		return one(ok(check, "%s has mode %04o%s: others on this machine may use what is secret in it", first.Path, first.Mode.Perm(), more(len(d.Loose)-1)).As(
			api.VerdictFailed, "run: chmod "+mode+" "+first.Path+"; and think about who may have read the keys"))
	case len(d.Foreign) > 0:
		return one(ok(check, "%s does not belong to %s, the directory's owner%s", d.Foreign[0], d.Owner, more(len(d.Foreign)-1)).As(
			api.VerdictWarning, "run: chown -R "+d.Owner+": "+d.Path))
	}
	owner := ""
	if d.Owner != "" {
		owner = " of " + d.Owner
	}
	return one(ok(check, "%s%s, mode %04o", d.Path, owner, d.Mode.Perm()))
}

func more(n int) string {
	if n <= 0 {
		return ""
	}
	return fmt.Sprintf(" (and %d more)", n)
}

const (
	renews    = "an agent renews it by itself long before: start it, or see in its log why it cannot"
	joinAgain = "join again: usher join-token create --replace NODE on another server, here usher leave --purge and usher join; docs/nodes.md, Replace"
)

func certificates(f Facts) []api.Line {
	i := f.Identity
	switch {
	case i == nil:
		return append(f.unknown("identity"), f.unknown("certificate authority")...)
	case i.Err != nil:
		return []api.Line{
			ok("identity", "%s", oneLine(i.Err)).As(api.VerdictFailed, "put the file back from a copy of this directory, or "+joinAgain),
			skipped("certificate authority", "without an identity there is none"),
		}
	}
	left, ca := i.Ends.Sub(f.Now), i.CAEnds.Sub(f.Now)
	own := judged(ok("identity", "node %s, certificate ends in %s (%s)", i.ID.Short(), days(left), day(i.Ends)), false, left < RenewalWarning, renews)
	if left <= 0 {
		own = ok("identity", "the certificate of node %s ended on %s: no other node lets this one in", i.ID.Short(), day(i.Ends)).As(api.VerdictFailed,
			"is this machine's clock right? then start the agent, which renews it; if it runs and its log says that it cannot, "+joinAgain)
	}
	authority := judged(ok("certificate authority", "ends in %s (%s)", days(ca), day(i.CAEnds)), false, ca < CertificateWarning, "replace it while all nodes are up: usher ca rotate")
	if ca <= 0 {
		authority = ok("certificate authority", "ended on %s: no node lets another one in", day(i.CAEnds)).As(api.VerdictFailed,
			"is this machine's clock right? then make a new cluster: save settings and tasks first")
	}
	return []api.Line{own, authority}
}

// servedCertificates are the certificates of the configuration.
func servedCertificates(f Facts) []api.Line {
	var out []api.Line
	for _, c := range f.Certificates {
		left, renew := c.Ends.Sub(f.Now), "renew it in the same file, which is read again by itself"
		switch {
		case c.Err != nil:
			out = append(out, ok(c.Name, "%s: %s", c.Path, oneLine(c.Err)).As(api.VerdictFailed, "put the certificate there, readable to the agent's user, or name the right file with "+c.Flag))
		case left <= 0:
			out = append(out, ok(c.Name, "%s ended on %s: clients refuse it", c.Path, day(c.Ends)).As(api.VerdictFailed, renew))
		default:
			out = append(out, judged(ok(c.Name, "%s ends in %s (%s)", c.Path, days(left), day(c.Ends)), false, left < CertificateWarning, renew))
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
			out = append(out, ok(p.Name, "somebody listens at %s, and it is no agent of this directory", p.Addr).As(api.VerdictFailed,
				"see who has it: ss -ltnp; stop that, or choose another port with "+p.Flag))
		case f.Offline != "":
			out = append(out, skipped(p.Name, p.Addr+" is free; "+f.Offline))
		case p.Err != nil:
			out = append(out, ok(p.Name, "%s does not answer: %s", p.Addr, oneLine(p.Err)).As(api.VerdictFailed, "look into the log (journalctl -u usher), and restart the agent"))
		default:
			out = append(out, ok(p.Name, "listens at %s", p.Addr))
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
		return one(ok(check, "%s", oneLine(a.Err)).As(api.VerdictFailed, "name it with --advertise, or advertise in the section cluster of the file"))
	case a.Here:
		return one(ok(check, "%s is this machine's", a.Addr))
	}
	return one(ok(check, "%s is on none of this machine's interfaces", a.Addr).As(api.VerdictWarning,
		"right behind a NAT that leads here; else correct advertise in the file and restart the agent"))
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
		return one(ok(check, "cannot be resolved: %s", strings.Join(bad, "; ")).As(api.VerdictFailed, "look at the machine's resolver (getent hosts NAME), or write addresses into the configuration"))
	case len(good) == 0:
		return one(ok(check, "the configuration names no hosts, only addresses"))
	}
	return one(ok(check, "resolved: %s", strings.Join(good, ", ")))
}
