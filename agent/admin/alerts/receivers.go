package alerts

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/base/glob"
	"github.com/ushercluster/usher/agent/base/mail"
	"github.com/ushercluster/usher/fsm"
)

// Routes returns the routes for receivers.
func (h *Service) Routes() []rest.Route {
	const one = "/v1/receivers/{name}"
	return []rest.Route{
		rest.ListRoute("/v1/receivers", fsm.RoleViewer, "List the receivers of warnings", listReceivers, rest.WithFallback),
		rest.ShowRoute(one, fsm.RoleViewer, "Show a receiver, without its URL", h.showReceiver),
		rest.WriteRoute(http.MethodPut, one, fsm.KindPutReceiver, "Create or update a receiver", h.putReceiver, rest.WithCondition),
		rest.WriteRoute(http.MethodDelete, one, fsm.KindRemoveReceiver, "Remove a receiver", removeReceiver, rest.WithCondition),
		rest.InternalRoute(http.MethodGet, reportPath, "Show the warnings that only this node sees",
			func(*rest.Call, api.Nothing) (report, error) { return h.report(), nil }),
	}
}

func listReceivers(_ *rest.Call, v fsm.View, w rest.PageRequest) (api.List[api.Receiver], error) {
	name := func(r *fsm.Receiver) string { return r.Name }
	return rest.ListOf(w, v.Receivers(), name, func(r *fsm.Receiver) api.Receiver { return receiverOf(v, r) }), nil
}

func (h *Service) showReceiver(c *rest.Call, v fsm.View) (api.Receiver, error) {
	name := c.Request.PathValue("name")
	if r := v.Receiver(name); r != nil {
		out := receiverOf(v, r)
		// A webhook's URL is a credential, but an e-mail address is not, and a typing error in it must be visible.
		if r.Format == api.ReceiverEmail && c.Caller.Role.Includes(fsm.RoleAdmin) {
			address, _ := h.Open(fsm.ReceiverSecret(name)) // The rest is still useful on a node that cannot decrypt it.
			out.Email = string(address)
		}
		return out, nil
	}
	p := rest.NotFound("there is no receiver %q", excerpt.Of(name, 64))
	p.Next = "run usher warning receiver list to see the names"
	return api.Receiver{}, p
}

func receiverOf(v fsm.View, r *fsm.Receiver) api.Receiver {
	changes, _ := pending(r, v.Alerts())
	out := api.Receiver{
		Row: rest.RowOf(r.Meta), Name: r.Name, Waiting: len(changes), Delivered: r.Progress.Delivered.Time(), Failure: r.Progress.Failure,
		ReceiverSpec: api.ReceiverSpec{Format: r.Format, Severity: r.Severity, Codes: r.Codes, Objects: r.Objects, CA: r.CA},
	}
	if r.Format == api.ReceiverEmail && (fsm.SMTPServer.In(v) == "" || fsm.SMTPFrom.In(v) == "") {
		out.Failure = mail.ErrNotConfigured.Error()
	}
	return out
}

func (h *Service) putReceiver(c *rest.Call, in api.ReceiverChange) (api.Receiver, error) {
	v, err := c.Read()
	if err != nil {
		return api.Receiver{}, err
	}
	name, address := c.Request.PathValue("name"), strings.TrimSpace(in.Address)
	format, err := h.formatFor(in.Format, address, v.Receiver(name))
	if err = cmp.Or(err, checkSpec(in.ReceiverSpec)); err != nil {
		return api.Receiver{}, rest.Invalid(fmt.Sprintf("receiver %.64s: %v", name, err), "")
	}
	cmd := &fsm.PutReceiver{
		Receiver: fsm.Receiver{Name: name, Format: format, Severity: in.Severity, Codes: in.Codes, Objects: in.Objects, CA: in.CA},
		If:       c.Condition.Match,
	}
	if address != "" {
		if cmd.KeyID, cmd.Sealed, err = h.Seal(fsm.ReceiverSecret(name), []byte(address)); err != nil {
			return api.Receiver{}, err
		}
	}
	if _, err := c.Propose(cmd); err != nil {
		return api.Receiver{}, err
	}
	return h.showReceiver(c, c.View)
}

var errSlackWorkflow = errors.New("this URL starts a Slack workflow, which takes only flat variables and cannot show usher's messages; " +
	"create an incoming webhook in Slack, whose URL contains /services/")

// formatFor is formatOf, but accepts a Slack workflow's URL if old already has it. Earlier releases stored such URLs, and a script may
// set them again.
func (h *Service) formatFor(format, address string, old *fsm.Receiver) (string, error) {
	format, err := formatOf(format, address, old)
	if errors.Is(err, errSlackWorkflow) && old != nil {
		if stored, _ := h.Open(fsm.ReceiverSecret(old.Name)); string(stored) == address {
			return api.ReceiverSlack, nil
		}
	}
	return format, err
}

// formatOf checks that a format suits the address, or derives it if it is empty. An empty address means that of old.
func formatOf(format, address string, old *fsm.Receiver) (string, error) {
	usual, slackWorkflow := api.ReceiverJSON, false
	u, badURL := url.Parse(address)
	_, badMailbox := mail.ParseAddress(address)
	hostIn := func(domains ...string) bool {
		return slices.ContainsFunc(domains, func(d string) bool { return strings.HasSuffix(strings.ToLower(u.Hostname()), "."+d) })
	}
	switch {
	case address == "" && old != nil:
		usual = old.Format
	case badMailbox == nil:
		usual = api.ReceiverEmail
	case badURL != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" || strings.Contains(address, " "):
		return "", errors.New("the address must be one URL that starts with https:// or http://, or one e-mail address")
	case hostIn("slack.com", "slack-gov.com"):
		usual, slackWorkflow = api.ReceiverSlack, strings.HasPrefix(u.Path, "/triggers/") || strings.HasPrefix(u.Path, "/workflows/")
	case hostIn("webhook.office.com", "logic.azure.com", "api.powerplatform.com"):
		usual = api.ReceiverTeams
	}
	switch format = cmp.Or(format, usual); {
	case !slices.Contains([]string{api.ReceiverJSON, api.ReceiverSlack, api.ReceiverTeams, api.ReceiverEmail}, format):
		return "", fmt.Errorf("there is no format %.32q; use json, slack, teams or email", format)
	case (format == api.ReceiverEmail) != (usual == api.ReceiverEmail):
		return "", errors.New("the format email needs an e-mail address, and the other formats need a URL")
	case format == api.ReceiverSlack && slackWorkflow:
		return "", errSlackWorkflow
	}
	return format, nil
}

func checkSpec(s api.ReceiverSpec) error {
	for _, pattern := range s.Codes { // A misspelled code would silently discard every warning.
		if !slices.ContainsFunc(api.WarningCodes(), func(code string) bool { return glob.Matches(pattern, code) }) {
			return fmt.Errorf("no warning has the code %.64q; the codes are %s", pattern, strings.Join(api.WarningCodes(), ", "))
		}
	}
	switch {
	case s.Severity != "" && s.Severity != api.SeverityWarning && s.Severity != api.SeverityCritical:
		return fmt.Errorf("there is no severity %.32q; use warning or critical", s.Severity)
	case slices.Contains(s.Objects, ""):
		return errors.New("an object's pattern is empty; write it like task/sales-*")
	// A comma-separated list would match no warning. A test alarm would not reveal the mistake, because it passes all filters.
	case strings.Contains(strings.Join(s.Objects, ""), ","):
		return errors.New("an object's pattern contains a comma; give each pattern separately, or write ? for a comma in a name")
	case s.CA != "" && (!x509.NewCertPool().AppendCertsFromPEM([]byte(s.CA)) || strings.Contains(s.CA, "PRIVATE KEY")):
		return errors.New("the CA must be certificates in PEM format, without a private key")
	}
	return nil
}

func removeReceiver(c *rest.Call, _ api.Nothing) (api.Nothing, error) {
	_, err := c.Propose(&fsm.RemoveReceiver{Name: c.Request.PathValue("name"), If: c.Condition.Match})
	return api.Nothing{}, err
}

const (
	failingAfter = 5 * time.Minute
	testWait     = 10 * time.Second // how long a test alarm waits for its deliveries; less than the clients' timeout
)

// Warnings returns a warning for each receiver that keeps failing.
func Warnings(s overview.State) (out []api.Warning) {
	for _, r := range s.View.Receivers() {
		if p := r.Progress; p.Failure != "" && p.Failing.Add(failingAfter) <= s.Now {
			out = append(out, overview.NewWarning(api.WarnReceiverFailing, api.WarningObject{Kind: "receiver", Name: r.Name},
				"receiver "+r.Name+" cannot be notified: "+p.Failure, "fix the cause, then run usher warning test",
				api.Action{Command: "warning test"}))
		}
	}
	return out
}

// AwaitTest waits a few seconds for the leader to deliver the test alarm that c has just raised, and returns the results.
func AwaitTest(c *rest.Call) (out []api.Delivery) {
	ctx, stop := context.WithTimeout(c.Ctx, testWait)
	defer stop()
	every(ctx, tick/10, func() {
		v, complete := c.Backend().View(), true
		test, raised := openAlerts(v)[api.WarnTest], v.AlarmTest(0)
		queued := test != nil && raised != nil && test.Since == raised.At
		out = nil
		for _, r := range v.Receivers() {
			d := api.Delivery{Receiver: r.Name, Delivered: queued && r.Progress.Done >= test.Began}
			if !d.Delivered {
				d.Failure = cmp.Or(r.Progress.Failure, "no response yet")
				if fsm.ClusterHold.In(v) {
					d.Failure = "cluster.hold is set"
				}
				complete = complete && queued && r.Progress.Tried >= test.Began
			}
			out = append(out, d)
		}
		if complete {
			stop()
		}
	})
	return out
}
