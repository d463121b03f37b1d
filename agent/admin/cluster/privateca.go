package cluster

import (
	"encoding/pem"
	"net/http"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/cluster/doorcerts"
	"github.com/ushercluster/usher/fsm"
)

func (h *handlers) listPrivateCAs(_ *rest.Call, v fsm.View, page rest.PageRequest) (api.List[api.PrivateCA], error) {
	rows := slices.DeleteFunc(v.Certificates(), func(c *fsm.Certificate) bool { return c.Name != doorcerts.RootName(doorcerts.Domain(c)) })
	var failure error
	out := rest.ListOf(page, rows, doorcerts.Domain, func(c *fsm.Certificate) api.PrivateCA {
		ca, err := h.privateCA(v, doorcerts.Domain(c))
		if err != nil {
			failure = err
		}
		return ca
	})
	return out, failure
}

func (h *handlers) privateCA(v fsm.View, domain string) (out api.PrivateCA, err error) {
	describe := func(c *fsm.Certificate) (api.PrivateRoot, error) {
		bundle, err := h.Open(fsm.CertificateSecret(c.Name))
		if err != nil {
			return api.PrivateRoot{}, err
		}
		root, err := doorcerts.RootIn(bundle)
		if err != nil {
			return api.PrivateRoot{}, err
		}
		text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: root.Raw})
		return api.PrivateRoot{Fingerprint: c.Leaf.Fingerprint, Expires: root.NotAfter, PEM: string(text)}, nil
	}
	row, next := v.Certificate(doorcerts.RootName(domain)), v.Certificate(doorcerts.NextRootName(domain))
	if row == nil {
		return out, rest.NotFound("there is no private CA for %q", excerpt.Of(domain, 64))
	}
	out.Domain = domain
	if out.Root, err = describe(row); err != nil || next == nil {
		return out, err
	}
	out.Next = new(api.PrivateRoot)
	*out.Next, err = describe(next)
	return out, err
}

func (h *handlers) createPrivateCA(c *rest.Call, _ api.Nothing) (none api.PrivateCA, _ error) {
	domain := strings.ToLower(c.Request.PathValue("name"))
	if err := doorcerts.CheckDomain(domain); err != nil {
		return none, rest.Invalid(err.Error(), "use a name below a domain of your own, such as bi.corp.internal")
	}
	v, err := c.Read()
	if err == nil && v.Certificate(doorcerts.RootName(domain)) == nil {
		err = h.putNewRoot(c, doorcerts.RootName(domain), domain)
	}
	if err != nil {
		return none, err
	}
	return h.privateCA(c.View, domain)
}

func (h *handlers) putNewRoot(c *rest.Call, name, domain string) error {
	leaf, bundle, err := doorcerts.NewRoot(domain, c.Now())
	if err != nil {
		return err
	}
	return h.putRoot(c, name, leaf, bundle)
}

func (h *handlers) putRoot(c *rest.Call, name string, leaf fsm.Leaf, bundle []byte) (err error) {
	cmd := &fsm.PutCertificate{Name: name, Leaf: leaf}
	if cmd.KeyID, cmd.Sealed, err = h.Seal(fsm.CertificateSecret(name), bundle); err == nil {
		_, err = c.Propose(cmd)
	}
	return err
}

// rotatePrivateCA prepares the next root, or switches to it. A prepared root that a removed node knows is never used.
func (h *handlers) rotatePrivateCA(c *rest.Call, in api.PrivateCARotation) (none api.PrivateCA, _ error) {
	domain := strings.ToLower(c.Request.PathValue("name"))
	v, err := c.Read()
	if err != nil {
		return none, err
	}
	ca, err := h.privateCA(v, domain)
	if err != nil {
		return none, err
	}
	next := v.Certificate(doorcerts.NextRootName(domain))
	// The two roots are the same if an earlier switch was interrupted.
	usable := next != nil && doorcerts.ExposedTo(v, next) == nil && next.Leaf.Fingerprint != ca.Root.Fingerprint
	switch {
	case in.SwitchTo == "" && !usable:
		err = h.putNewRoot(c, doorcerts.NextRootName(domain), domain)
	case in.SwitchTo == "":
	case !usable || in.SwitchTo != next.Leaf.Fingerprint:
		err = rest.NewProblem(http.StatusConflict, api.CodeConflict,
			"that is not the next root of "+domain+", or a node was removed after it was prepared", "run usher ca rotate --doors again")
	default:
		err = h.switchRoot(c, v.Certificate(doorcerts.RootName(domain)), next)
	}
	if err != nil {
		return none, err
	}
	return h.privateCA(c.View, domain)
}

func (h *handlers) switchRoot(c *rest.Call, old, next *fsm.Certificate) error {
	bundle, err := h.Open(fsm.CertificateSecret(next.Name))
	if err == nil {
		err = h.putRoot(c, old.Name, doorcerts.Replacing(old, next), bundle)
	}
	if err != nil {
		return err
	}
	c.Request.Header.Del(api.HeaderIdempotency) // With the same key, the next command would count as a repetition.
	_, err = c.Propose(&fsm.RemoveCertificate{Name: next.Name})
	return err
}
