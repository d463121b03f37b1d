package main

import (
	"fmt"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/license"
	"github.com/ushercluster/usher/agent/node/pki"
)

func (p *program) licenseKeygenCommand() *cli.Command {
	return &cli.Command{
		Name: "keygen", Usage: "create a key to sign licenses with; needs no cluster",
		Description: "For vendors of engines. Whoever has the private key can sign licenses in your name. The public key, which begins with usher-license-signer-, is for your customers. Without --out both are printed.",
		Flags:       []cli.Flag{stringFlag("out", "FILE", "write the private key to this file, readable only for you, and print the public one"), replaceFile()},
		Action:      p.licenseKeygen,
	}
}

func (p *program) licenseSignCommand() *cli.Command {
	return &cli.Command{
		Name: "sign", Usage: "sign a license file; needs no cluster", ArgsUsage: "FILE",
		Description: "FILE holds plain license lines, ATTRIBUTE;VALUE;VALID_FROM;VALID_TO; - is standard input. See docs/licensing.md. Without --out the signed license is printed.",
		Flags: []cli.Flag{
			stringFlag("key", "FILE", "private key, as usher license keygen --out wrote it; - for standard input"),
			stringFlag("out", "FILE", "write the signed license to this file"), replaceFile(),
		},
		Action: p.licenseSign,
	}
}

func replaceFile() cli.Flag { return boolFlag("force", "replace an existing file") }

// licenseKeyAnswer is what keygen prints as JSON.
type licenseKeyAnswer struct {
	PublicKey  string `json:"public_key"`
	PrivateKey string `json:"private_key,omitempty"` // unless it is in File
	File       string `json:"file,omitempty"`
}

func (p *program) licenseKeygen(c *cli.Context) error {
	if err := exactly(0).check(c); err != nil {
		return err
	}
	private, public, err := license.NewKey()
	if err != nil {
		return err
	}
	a := licenseKeyAnswer{PublicKey: public, PrivateKey: private}
	if path := c.String("out"); path != "" {
		if err := writePrivateFile(c, path, private+"\n"); err != nil {
			return err
		}
		a.PrivateKey, a.File = "", path
	}
	return p.emit(c, a, func(o *printer) {
		o.facts("public key", a.PublicKey, "private key", a.PrivateKey, "saved in", a.File)
		o.line("\nnext: keep the private key and a copy of it where only you can read them: it exists nowhere else")
	})
}

// licenseSignAnswer is what sign prints as JSON.
type licenseSignAnswer struct {
	Signer  string   `json:"signer"`
	License string   `json:"license"` // the signed file
	File    string   `json:"file,omitempty"`
	Notes   []string `json:"notes,omitempty"`
}

func (p *program) licenseSign(c *cli.Context) error {
	if err := exactly(1).check(c); err != nil {
		return err
	}
	path, out := c.Args().First(), c.String("out")
	private, err := p.licenseKey(c)
	if err != nil {
		return err
	}
	ctx, cancel := p.untilSignal(c.Context)
	defer cancel()
	lines, err := p.readLicense(ctx, path)
	if err != nil {
		return err
	}
	signed, err := license.Sign(lines, private)
	if err != nil {
		return failed("correct the file, then sign it again: docs/licensing.md has the format", "sign %s: %w", path, err)
	}
	f, err := license.Parse(signed) // as the customer's cluster will
	if err != nil {
		return fmt.Errorf("read what was signed: %w", err)
	}
	if out != "" {
		if err := writePrivateFile(c, out, string(signed)); err != nil {
			return err
		}
	}
	a := licenseSignAnswer{Signer: f.Signer, License: string(signed), File: out, Notes: f.Notes}
	return p.emit(c, a, func(o *printer) {
		for _, note := range f.Notes {
			fmt.Fprintln(p.stderr, "note: "+note)
		}
		if out == "" {
			o.b.Write(signed) // unchanged, for use in a file
			return
		}
		o.facts("license", out, "signed by", a.Signer)
	})
}

// licenseKey reads the private key that --key names.
func (p *program) licenseKey(c *cli.Context) (string, error) {
	file := c.String("key")
	if file == "" {
		return "", usage("give --key FILE; usher license keygen --out FILE creates one", "a license is signed with a private key")
	}
	if file == "-" && c.Args().First() == "-" {
		return "", usage("name a file for one of them", "standard input cannot be the key and the license")
	}
	ctx, cancel := p.untilSignal(c.Context)
	defer cancel()
	private, err := pki.ReadSecret(file, "", p.stdinReader(ctx))
	if err == nil {
		_, err = license.PublicOf(private)
	}
	if err != nil {
		return "", failed("name the file that usher license keygen --out wrote", "license key in %s: %w", file, err)
	}
	return private, nil
}
