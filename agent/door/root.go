package door

import (
	"crypto/sha256"
	"encoding/pem"
	"fmt"
	"net/http"
	"path"
	"strings"

	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/door/internal/hostname"
	"github.com/ushercluster/usher/agent/door/page"
)

// The pages below the door's own path that offer the root of a private CA: the instructions, the root, and its successor. The
// instructions link to the DER files, whose SHA-256 hash is the fingerprint. Command-line tools want PEM.
const (
	rootWord     = "ca"
	rootFile     = "ca.cer"
	nextRootFile = "ca-next.cer"
	rootPEM      = "ca.crt"
	nextRootPEM  = "ca-next.crt"
)

func isRootPage(word []byte) bool {
	switch string(word) {
	case rootWord, rootFile, nextRootFile, rootPEM, nextRootPEM:
		return true
	}
	return false
}

// serveRoot serves the root that the requested host's certificate leads to, or says how to install it. Anyone can forge this page
// over plain HTTP, so it tells users to compare the fingerprint.
func (x *exchange) serveRoot() {
	if x.d.cfg.Roots == nil {
		x.refuse(page.NotFound)
		return
	}
	roots, name, i := x.d.cfg.Roots(hostname.Normalize(string(x.req.client.host))), path.Base(x.r.URL.Path), 0
	if name == nextRootFile || name == nextRootPEM {
		i = 1
	}
	if len(roots) <= i {
		x.refuse(page.NotFound)
		return
	}
	download := func(kind string, body []byte) {
		x.reply.w.Header().Set("Content-Disposition", `attachment; filename="usher-`+name+`"`)
		x.reply.send(http.StatusOK, kind, body)
	}
	switch name {
	case rootFile, nextRootFile:
		download("application/pkix-cert", roots[i].Raw)
		return
	case rootPEM, nextRootPEM:
		download("application/x-pem-file", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: roots[i].Raw}))
		return
	}
	l := locale.InLanguageOf(x.r, x.d.wall())
	fingerprint := func(i int) string { return fmt.Sprintf("% x", sha256.Sum256(roots[i].Raw)) }
	lines := []string{
		l.T("Browsers trust this site once its root certificate is installed. The certificate is valid only for %s and its subdomains.",
			strings.Join(roots[0].PermittedDNSDomains, ", ")),
		l.T("Download it, and ask your administrator whether the file's SHA-256 fingerprint is the right one. It should be: %s", fingerprint(0)),
		l.T("To compute it, run Get-FileHash usher-ca.cer in PowerShell, or shasum -a 256 usher-ca.cer on macOS and Linux."),
		l.T("Windows: open the file, choose Install Certificate, and select the store Trusted Root Certification Authorities."),
		l.T("macOS: open the file in Keychain Access, and set its trust to Always Trust."),
		l.T("Linux and Firefox: import the file as an authority in the browser's certificate settings."),
	}
	links := []page.Link{{Text: l.T("Download the root certificate"), To: x.set.OwnPath + rootFile}}
	if len(roots) > 1 {
		lines = append(lines,
			l.T("This site will soon switch to a new root certificate. Install that one too. Its fingerprint is: %s", fingerprint(1)))
		links = append(links, page.Link{Text: l.T("Download the new root certificate"), To: x.set.OwnPath + nextRootFile})
	}
	x.reply.show(&page.Page{Language: l.Language, Heading: l.T("Trust this site"), Text: strings.Join(lines, "\n"), Links: links})
}
