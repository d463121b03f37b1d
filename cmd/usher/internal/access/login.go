package access

import (
	"bufio"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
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

func loginCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "login", Usage: "connect this computer to a cluster, with your account or a token", ArgsUsage: "[ADDRESS]",
		Description: "ADDRESS is the host name that usher console --host has set, or the URL of a node's admin API. The default is that of " +
			"the last login. Sign in with the browser, and paste the code that the page shows; that is valid for 8 hours. " +
			"With --token-file, the command saves that token " +
			"instead. Until you run usher logout, commands then go to ADDRESS with your permissions, unless you specify --address, " +
			"USHER_ADDRESS or a token.\n\nIf this computer does not know the root of the certificate there, you must confirm its " +
			"fingerprint. usher then trusts that root, and no other, for this address.",
		Flags: []cli.Flag{
			command.StringFlag("fingerprint", "SHA256", "trust the root with this fingerprint, which usher cluster ca --doors shows"),
			command.BoolFlag("no-browser", "only print the address at which to sign in"),
		},
		Action: p.PlainAction(loginRun),
	}
}

func logoutCommand(p *command.Program) *cli.Command {
	return &cli.Command{Name: "logout", Usage: "sign out and delete the saved login", Action: p.PlainAction(logoutRun)}
}

func loginRun(p *command.Program, c *cli.Context) error {
	if c.Args().Len() > 1 {
		return command.Usage("usher login HOST", "usher login takes one address")
	}
	given := cmp.Or(c.Args().First(), p.Address(c))
	if last, err := p.SavedLogin(); given == "" && err == nil && last != nil {
		given = last.Address
	}
	address, err := loginAddress(given)
	if err != nil {
		return err
	}
	ctx, cancel := p.UntilSignal(c.Context)
	defer cancel()
	call := &command.Call{Program: p, CLI: c, Ctx: ctx}
	root, offer, err := establishTrust(call, address)
	if err != nil {
		return command.ExplainConnection(err, address)
	}
	var token string
	if c.String("token-file") != "" {
		token, err = p.Token(ctx, c, false)
	} else {
		token, err = signInWithBrowser(call, address, offer)
	}
	if err != nil {
		return err
	}
	err = finishLogin(call, address, token, root)
	if command.IsCode(err, api.CodeUnauthenticated) && strings.HasPrefix(token, api.LoginPrefix) {
		return command.NewFailure(command.ExitDenied, errors.New("the pasted code is wrong, or has expired"), "run usher login again")
	}
	if value, _ := p.Env("USHER_TOKEN"); err == nil && value != "" {
		fmt.Fprintln(p.Stderr, "warning: commands ignore this login while USHER_TOKEN is set")
	}
	return err
}

// loginAddress returns the URL for a host or address. It rejects one to which the token would be sent unencrypted over the network.
func loginAddress(text string) (string, error) {
	address := strings.ToLower(strings.TrimSuffix(text, "/"))
	if !strings.Contains(address, "://") {
		address = "https://" + address
	}
	address = strings.TrimSuffix(address, "/console") // as copied from a browser
	u, err := url.Parse(address)
	if err != nil || u.Hostname() == "" || address != u.Scheme+"://"+u.Host ||
		u.Scheme != "https" && (u.Scheme != "http" || !command.IsLocalAddress(address)) {
		return "", command.Usage("write usher login HOST, or https://HOST:PORT; http is allowed only for this machine",
			"%q is not a valid sign-in address", text)
	}
	return address, nil
}

// signInWithBrowser returns a token for the account with which the user signs in at the console.
func signInWithBrowser(c *command.Call, address string, offer api.SignInOffer) (string, error) {
	if offer.Provider == "" {
		return "", command.Failed("use a token with --token-file; or an administrator gives your account a role, with usher user set "+
			"USER --role ROLE or sign_in.roles, and for the address of one node also sets sign_in.consoles",
			"no account can sign in at %s: no one has a role, or sign-in is not set up there", address)
	}
	secret := rand.Text() + rand.Text()
	hash := sha256.Sum256([]byte(secret))
	about := strings.Join([]string{
		base64.RawURLEncoding.EncodeToString(hash[:]), strings.ReplaceAll(c.Facts.Hostname, ",", ""), c.Now().UTC().Format(time.RFC3339),
	}, ",")
	link := address + "/console/?login=" + url.QueryEscape(about)
	if c.Terminal.In {
		_ = c.OpenBrowser(link) // The address is printed anyway.
	}
	fmt.Fprintf(c.Stderr, "Open this address in a browser, and sign in with %s:\n\n  %s\n\nThen paste the code from that page here: ",
		output.Printable(offer.Provider), link)
	text, err := bufio.NewReader(c.StdinReader(c.Ctx)).ReadString('\n')
	if text = strings.TrimSpace(text); text == "" {
		return "", command.Failed("run usher login again", "nothing was pasted: %w", errors.Join(err, errors.New("you are not signed in")))
	}
	return api.LoginPrefix + text + "." + secret, nil
}

// finishLogin verifies the token and saves it.
func finishLogin(c *command.Call, address, token string, root *x509.Certificate) error {
	client, err := c.NewClient(address, token, root)
	if err != nil {
		return err
	}
	defer client.Close()
	who, err := c.Request(func(ctx context.Context) (api.Whoami, error) { return client.Whoami(ctx) })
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
	isToken := !strings.HasPrefix(l.Token, api.LoginPrefix)
	if l.IsValid(p.Now()) && !isToken {
		err = revokeLogin(&command.Call{Program: p, CLI: c, Ctx: ctx}, l)
	}
	if gone := durable.Remove(p.LoginFile()); gone != nil {
		return errors.Join(err, gone)
	}
	if err != nil {
		return command.Failed("an administrator can revoke it immediately with usher user sign-out",
			"the login was deleted here, but could not be revoked, so any copy of it stays valid until %s: %w",
			l.Expires.UTC().Format(time.RFC3339), err)
	}
	return p.Emit(c, struct{}{}, func(o *output.Printer) {
		o.Line("you are logged out of %s", l.Address)
		if isToken {
			o.Line("the token itself stays valid until it expires or is revoked")
		}
	})
}

func revokeLogin(c *command.Call, l *command.Login) error {
	root, err := c.SavedRoot(l.Address)
	if err != nil {
		return err
	}
	client, err := c.NewClient(l.Address, l.Token, root)
	if err != nil {
		return err
	}
	defer client.Close()
	return c.Do(func(ctx context.Context) error { return client.SignOut(ctx) })
}
