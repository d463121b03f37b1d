package cluster

import (
	"context"
	"fmt"
	"slices"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

func privateCAs(c *command.Call) (api.List[api.PrivateCA], error) {
	all, err := c.ListAll(c.API.PrivateCAs)
	if err == nil && len(all.Items) == 0 {
		err = command.Failed("usher application set NAME --https creates one for a private host name", "the doors have no private CA")
	}
	return all, err
}

// privateRoots prints the roots, and their fingerprints on standard error, where they are seen although the roots go to a file.
func privateRoots(c *command.Call) error {
	all, err := privateCAs(c)
	if err != nil {
		return err
	}
	if len(all.Items) > 1 {
		c.Warn("there are %d private CAs, and some tools import only the first root of a file; --private-ca DOMAIN lets hosts share one",
			len(all.Items))
	}
	return c.Print(all, func(o *output.Printer) {
		for _, ca := range all.Items {
			printRoot(c, o, "root", ca.Domain, ca.Root)
			if ca.Next != nil {
				printRoot(c, o, "next root", ca.Domain, *ca.Next)
			}
		}
	})
}

func printRoot(c *command.Call, o *output.Printer, what, domain string, root api.PrivateRoot) {
	fmt.Fprintln(c.Stderr, output.Printable(fmt.Sprintf("the %s for %s has the SHA-256 fingerprint %s", what, domain, root.Fingerprint)))
	printPEM(o, root.PEM)
}

// rotatePrivateCAs prepares and prints a new root for each private CA, and switches to them once the user agrees.
func rotatePrivateCAs(c *command.Call) error {
	all, err := privateCAs(c)
	if err != nil {
		return err
	}
	step := func(switching bool) error {
		for i, ca := range all.Items {
			var in api.PrivateCARotation
			if switching {
				in.SwitchTo = ca.Next.Fingerprint
			}
			all.Items[i], err = c.Request(func(ctx context.Context) (api.PrivateCA, error) {
				return c.API.RotatePrivateCA(ctx, ca.Domain, in)
			})
			if err != nil {
				return err
			}
			if !switching && all.Items[i].Next == nil {
				return command.Failed("try again", "someone else has just replaced the CA for %s", ca.Domain)
			}
		}
		return nil
	}
	before := slices.Clone(all.Items)
	if err := step(false); err != nil {
		return err
	}
	err = c.Print(all, func(o *output.Printer) {
		for _, ca := range all.Items {
			printRoot(c, o, "next root", ca.Domain, *ca.Next)
		}
	})
	if err != nil {
		return err
	}
	for i, ca := range before {
		// Users have the root of the earlier run, so not even --yes may switch to another.
		if was := ca.Next; was != nil && was.Fingerprint != ca.Root.Fingerprint && was.Fingerprint != all.Items[i].Next.Fingerprint {
			return command.Failed("have users delete that root and install the new one, then run this again",
				"the doors keep their present root: a removed node knows the key of the root %s that was prepared for %s, so it was replaced",
				was.Fingerprint, ca.Domain)
		}
	}
	if err := c.Confirm("browsers refuse the doors unless they have the new root, which /usher/ca now offers. Switch to it now"); err != nil {
		return command.Failed("once users have the new root, run this again; in a script, add --yes", "the doors keep their present root")
	}
	if err := step(true); err != nil {
		return err
	}
	fmt.Fprintln(c.Stderr, "the doors are switching to the new root; users must delete the old one, and run usher login with --fingerprint")
	return nil
}
