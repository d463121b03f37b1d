// Package access implements the commands that control who may sign in, open documents or use the admin API.
package access

import (
	"bufio"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

// Commands returns the commands for sign-in, grants and tokens.
func Commands(p *command.Program) []*cli.Command {
	return []*cli.Command{
		providerCommand(p), userCommand(p), grantCommand(p), userTokenCommand(p), tokenCommand(p), loginCommand(p), logoutCommand(p),
		whoamiCommand(p),
	}
}

func loginCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "login", Usage: "sign in with your company account, for 8 hours", ArgsUsage: "[ADDRESS]",
		Description: "Open the printed address in a browser, sign in, and paste the code that the page shows. Until you run usher " +
			"logout, commands then go to ADDRESS with your permissions, unless you specify --address, USHER_ADDRESS or a token.",
		Action: p.PlainAction(loginRun),
	}
}

func logoutCommand(p *command.Program) *cli.Command {
	return &cli.Command{Name: "logout", Usage: "sign out and delete the saved login", Action: p.PlainAction(logoutRun)}
}

func loginRun(p *command.Program, c *cli.Context) error {
	if c.Args().Len() > 1 {
		return command.Usage("usher login https://HOST:14748", "usher login takes one address")
	}
	address := strings.TrimSuffix(c.Args().First(), "/")
	if address == "" {
		address = strings.TrimSuffix(p.Address(c), "/")
	}
	if err := checkLoginAddress(address); err != nil {
		return err
	}
	ctx, cancel := p.UntilSignal(c.Context)
	defer cancel()
	agent := "usher/" + p.Build.Version
	client, err := api.NewClient(api.ClientConfig{Address: address, UserAgent: agent})
	if err != nil {
		return command.Usage("usher login https://HOST:14748", "%w", err)
	}
	defer client.Close()
	l := &command.Call{Program: p, CLI: c, API: client, Ctx: ctx}
	offer, err := command.Request(l, func(ctx context.Context) (api.SignInOffer, error) { return client.SignInOffer(ctx) })
	if err != nil {
		return err
	}
	if offer.Provider == "" {
		return command.Failed("an administrator can add this address to sign_in.consoles; until then, use a token",
			"sign-in with a company account is not enabled at %s", address)
	}
	secret := rand.Text() + rand.Text()
	hash := sha256.Sum256([]byte(secret))
	about := strings.Join([]string{
		base64.RawURLEncoding.EncodeToString(hash[:]), strings.ReplaceAll(p.Facts.Hostname, ",", ""), p.Now().UTC().Format(time.RFC3339),
	}, ",")
	fmt.Fprintf(p.Stderr,
		"Open this address in a browser, and sign in with %s:\n\n  %s/console/?login=%s\n\nThen paste the code from that page here: ",
		output.Printable(offer.Provider), address, url.QueryEscape(about))
	text, err := bufio.NewReader(p.StdinReader(ctx)).ReadString('\n')
	if text = strings.TrimSpace(text); text == "" {
		return command.Failed("run usher login again", "nothing was pasted: %w", errors.Join(err, errors.New("you are not signed in")))
	}
	return finishLogin(l, address, agent, api.LoginPrefix+text+"."+secret)
}

// checkLoginAddress rejects an address to which the token would be sent unencrypted over the network.
func checkLoginAddress(address string) error {
	u, err := url.Parse(address)
	if err == nil && u.Host != "" && u.Path == "" {
		a, notIP := netip.ParseAddr(u.Hostname())
		if u.Scheme == "https" || u.Scheme == "http" && (u.Hostname() == "localhost" || notIP == nil && a.IsLoopback()) {
			return nil
		}
	}
	return command.Usage("usher login https://HOST:14748; http is allowed only for this machine",
		"%q is not a valid sign-in address", address)
}

// finishLogin verifies the token and saves it.
func finishLogin(c *command.Call, address, agent, token string) error {
	client, err := api.NewClient(api.ClientConfig{Address: address, Token: token, UserAgent: agent})
	if err != nil {
		return err
	}
	defer client.Close()
	who, err := command.Request(c, func(ctx context.Context) (api.Whoami, error) { return client.Whoami(ctx) })
	if err != nil {
		return err
	}
	b, err := json.Marshal(command.Login{Address: address, Token: token, Expires: who.Expires})
	if err != nil {
		return err
	}
	path := c.LoginFile()
	if path == "" {
		return command.Failed("set HOME", "cannot save the login: this user has no configuration directory")
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	// The file holds a token, so it is written with a mode that only this user can read.
	if err := command.WriteAtomically(path, func(f *os.File) error { _, err := f.Write(b); return err }); err != nil {
		return err
	}
	return c.Print(who, func(o *output.Printer) {
		o.Line("you are %s at %s, with the role %s; the login expires %s", who.Name, address, who.Role,
			expiryOf(c, api.Token{Expires: who.Expires}))
	})
}

func logoutRun(p *command.Program, c *cli.Context) error {
	if err := command.Exactly(0).Check(c); err != nil {
		return err
	}
	l, err := p.SavedLogin()
	if err != nil {
		return err
	}
	if l == nil {
		return p.Emit(c, struct{}{}, func(o *output.Printer) { o.Line("you are not logged in") })
	}
	ctx, cancel := p.UntilSignal(c.Context)
	defer cancel()
	if l.IsValid(p.Now()) {
		var client *api.Client
		if client, err = api.NewClient(api.ClientConfig{Address: l.Address, Token: l.Token, UserAgent: "usher/" + p.Build.Version}); err == nil {
			defer client.Close()
			within, cancel := context.WithTimeout(ctx, c.Duration("timeout"))
			defer cancel()
			err = client.SignOut(within)
		}
	}
	if gone := durable.Remove(p.LoginFile()); gone != nil {
		return errors.Join(err, gone)
	}
	if err != nil {
		return command.Failed("an administrator can revoke it immediately with usher user sign-out",
			"the login was deleted here, but could not be revoked, so any copy of it stays valid until %s: %w",
			l.Expires.UTC().Format(time.RFC3339), err)
	}
	return p.Emit(c, struct{}{}, func(o *output.Printer) { o.Line("you are logged out of %s", l.Address) })
}

func whoamiCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "whoami", Usage: "show your identity and permissions in the cluster",
		Description: "This works with any token, whereas usher token show requires the role admin.",
		Action:      p.Action(command.Exactly(0), whoami),
	}
}

func whoami(c *command.Call) error {
	w, err := command.Invoke(c, c.API.Whoami)
	if err != nil {
		return err
	}
	return c.Print(w, func(o *output.Printer) {
		who, expires := "token "+w.ID, ""
		switch w.Kind {
		case "token":
			expires = expiryOf(c, api.Token{Expires: w.Expires})
		case "user":
			who, expires = "user "+w.ID, expiryOf(c, api.Token{Expires: w.Expires})
		default:
			who = "user " + w.ID + " of this machine"
		}
		o.Facts(
			"you are", who, "name", w.Name, "role", w.Role, "by", w.Rule, "documents", strings.Join(w.Documents, ", "),
			"tags", strings.Join(w.Tags, ", "), "tasks", strings.Join(w.Tasks, ", "),
			"expires", expires, "asked", output.NodeName(w.Node),
		)
	})
}
