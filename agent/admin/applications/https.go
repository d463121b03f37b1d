package applications

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/admin/fanout"
	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/projection"
	"github.com/ushercluster/usher/fsm"
)

// portProblems asks the live nodes which of the ports for an application with door.https they cannot bind. Each node also warns of
// that, but only in its own status.
func (d Deps) portProblems(c *rest.Call, v fsm.View, a *fsm.Application) (out []string) {
	const pause, tries = 50 * time.Millisecond, 20
	if !v.HTTPS(a) {
		return nil
	}
	var nodes []api.Ref
	s := d.Overview.State(v)
	for _, n := range v.Nodes() {
		if s.Alive(n.ID) {
			nodes = append(nodes, rest.RefOf(v, n.ID))
		}
	}
	var mu sync.Mutex
	fanout.Each(c.BoundedContext(), nodes, func(ctx context.Context, n api.Ref) {
		problems := []string{"node " + n.Name + " has not confirmed that its ports for HTTPS are open"}
		for i := 0; i < tries && ctx.Err() == nil; i++ {
			var local rpc.Local
			if n.ID == c.Self() {
				local = c.Backend().Local()
			} else {
				local, _ = c.Peers().Local(ctx, n.ID) // an error leaves Ports nil
			}
			if p := local.Ports; p != nil && p.Revision >= a.Modified {
				problems = p.Problems
				break
			}
			time.Sleep(pause) // The node has not applied the change yet.
		}
		mu.Lock()
		defer mu.Unlock()
		out = append(out, problems...)
	})
	slices.Sort(out)
	return out
}

// HTTPSWarnings returns a function that reports applications that wait for HTTPS or cannot be opened without it, and a password form
// that apps can read. tlsPort is as in Deps.
func HTTPSWarnings(tlsPort int) func(overview.State) []api.Warning {
	return func(s overview.State) (out []api.Warning) {
		v := s.View
		for _, a := range v.Applications() {
			warn := func(code string, critical bool, text, next string, action api.Action) {
				w := overview.NewWarning(code, api.WarningObject{Kind: "application", Name: a.Name}, text, next, action)
				if critical {
					w.Severity = api.SeverityCritical
				}
				out = append(out, w)
			}

			turnOn := "run usher application set " + a.Name + " --https"
			edit := api.Action{Command: "application set", Name: a.Name}
			useProvider := api.Action{Command: "provider use", Name: fsm.SignInProvider.In(v)}
			switch lacks := tlsPort == 0 && projection.SignInLacksHTTPS(v, a); {
			case lacks && projection.ServesSignInHost(v, v, a):
				warn(api.WarnSignInUnreachable, true, "no one can open application "+a.Name+", which requires sign-in but has no HTTPS",
					turnOn, edit)
			case lacks:
				warn(api.WarnSignInUnreachable, false, "application "+a.Name+" requires sign-in, but no door serves it over HTTPS",
					turnOn+"; if a proxy serves it, list that in "+string(fsm.DoorTrustedNetworks), edit)
			case projection.SignsInAtAnotherPort(v, a, tlsPort):
				warn(api.WarnSignInUnreachable, false, "users of application "+a.Name+" are sent to another port than the console's to sign in",
					"run usher provider use "+fsm.SignInProvider.In(v)+" --url "+v.ConsoleOrigin(tlsPort)+
						"; if that port is mapped to the console's, set door.public_port instead", useProvider)
			case v.Published(a) && projection.SignsInAtConsole(v, a):
				warn(api.WarnSignInUnreachable, false, "users of application "+a.Name+" cannot sign in through an edge, because "+
					"sign_in.url is the console's host", "choose another host with usher provider use NAME --url https://HOST", useProvider)
			}

			if tlsPort == 0 && v.HTTPSPending(a) {
				warn(api.WarnHTTPSPending, fsm.UserSource.In(v.For(a)) == fsm.SourceSignIn,
					"application "+a.Name+" stays on plain HTTP until its hosts have certificates",
					"usher cluster certificate list shows the orders; to give up, "+turnOn+"=false", edit)
			}
			if host := projection.PasswordHostOfApps(v, a); host != "" {
				warn(api.WarnSignInShared, false, "users enter their passwords at "+host+", where the scripts of apps can read them",
					"run usher console --host NAME, and then usher provider use "+fsm.SignInProvider.In(v)+" --url https://NAME",
					useProvider)
			}
		}
		return out
	}
}
