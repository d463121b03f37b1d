package door

import (
	"crypto/sha256"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net/http"
	"path"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/door/internal/hostname"
	"github.com/ushercluster/usher/agent/door/page"
)

// The pages below the door's own path that offer the roots of private CAs. rootWord alone has the instructions. Each root is a .cer file
// in DER, whose SHA-256 hash is the fingerprint, and a .crt file in PEM, which command-line tools want.
const (
	rootWord   = "ca"
	signInRoot = "ca-sign-in"
	nextRoot   = "-next" // follows either name for the root's successor
)

func isRootPage(word []byte) bool {
	name, extension, _ := strings.Cut(string(word), ".")
	switch strings.TrimSuffix(name, nextRoot) {
	case rootWord, signInRoot:
		return string(word) == rootWord || extension == "cer" || extension == "crt"
	}
	return false
}

// offeredRoot is a root with the name of its files.
type offeredRoot struct {
	*x509.Certificate
	name string
}

// neededRoots returns the roots that the certificates of the requested host and of its sign-in host lead to, and their successors.
func (x *exchange) neededRoots() (out []offeredRoot) {
	if x.d.cfg.Roots == nil {
		return nil
	}
	add := func(host, name string) {
		for _, root := range x.d.cfg.Roots(host) {
			if !slices.ContainsFunc(out, func(o offeredRoot) bool { return o.Equal(root) }) {
				out = append(out, offeredRoot{root, name})
			}
			name += nextRoot
		}
	}
	add(hostname.Normalize(string(x.req.client.host)), rootWord)
	if s := x.req.pagesSignIn(); s != nil {
		add(s.Host(), signInRoot)
	}
	return out
}

// serveRoot serves one of the needed roots, or says how to install them.
func (x *exchange) serveRoot() {
	roots := x.neededRoots()
	file := path.Base(x.r.URL.Path)
	name, extension, _ := strings.Cut(file, ".")
	download := func(kind string, body []byte) {
		x.reply.w.Header().Set("Content-Disposition", `attachment; filename="usher-`+file+`"`)
		x.reply.send(http.StatusOK, kind, body)
	}
	switch i := slices.IndexFunc(roots, func(o offeredRoot) bool { return o.name == name }); {
	case file == rootWord && len(roots) > 0:
		x.reply.show(rootPage(locale.InLanguageOf(x.r, x.d.wall()), x.set.OwnPath, roots))
	case i < 0:
		x.refuse(page.NotFound)
	case extension == "cer":
		download("application/pkix-cert", roots[i].Raw)
	default:
		download("application/x-pem-file", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: roots[i].Raw}))
	}
}

// rootPage says how to install roots. Anyone can forge this page over plain HTTP, so it tells users to compare the fingerprints.
func rootPage(l locale.Locale, ownPath string, roots []offeredRoot) *page.Page {
	fingerprint := func(o offeredRoot) string { return fmt.Sprintf("% x", sha256.Sum256(o.Raw)) }
	first, file := roots[0], "usher-"+roots[0].name+".cer"
	lines := []string{
		l.T("Browsers trust this site once its root certificate is installed. The certificate is valid only for %s and its subdomains.",
			strings.Join(first.PermittedDNSDomains, ", ")),
		l.T("Download it, and ask your administrator whether the file's SHA-256 fingerprint is the right one. It should be: %s",
			fingerprint(first)),
		l.T("To compute it, run Get-FileHash %s in PowerShell, or shasum -a 256 %s on macOS and Linux.", file, file),
		l.T("Windows: open the file, choose Install Certificate, and select the store Trusted Root Certification Authorities."),
		l.T("macOS: open the file in Keychain Access, and set its trust to Always Trust."),
		l.T("Linux and Firefox: import the file as an authority in the browser's certificate settings."),
	}
	links := []page.Link{{Text: l.T("Download the root certificate"), To: ownPath + first.name + ".cer"}}
	for _, root := range roots[1:] {
		domain := strings.Join(root.PermittedDNSDomains, ", ")
		line := l.T("This site will soon switch to a new root certificate. Install that one too. Its fingerprint is: %s", fingerprint(root))
		label := l.T("Download the new root certificate")
		if root.name == signInRoot {
			line = l.T("To sign in, also install the root certificate for %s and its subdomains. Its fingerprint is: %s", domain, fingerprint(root))
			label = l.T("Download the root certificate")
		}
		lines = append(lines, line)
		links = append(links, page.Link{Text: label + " (" + domain + ")", To: ownPath + root.name + ".cer"})
	}
	return &page.Page{Language: l.Language, Heading: l.T("Trust this site"), Text: strings.Join(lines, "\n"), Links: links}
}
