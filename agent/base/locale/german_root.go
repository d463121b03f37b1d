package locale

// germanRoot returns the German texts of the page that offers the root of a private CA.
func germanRoot() map[string]string {
	return map[string]string{
		"Trust this site":                   "Dieser Website vertrauen",
		"Download the root certificate":     "Stammzertifikat herunterladen",
		"Download the new root certificate": "Neues Stammzertifikat herunterladen",

		"Browsers trust this site once its root certificate is installed. The certificate is valid only for %s and its subdomains.": "" +
			"Browser vertrauen dieser Website, sobald ihr Stammzertifikat installiert ist. Es gilt nur für %s und die Subdomains davon.",
		"Download it, and ask your administrator whether the file's SHA-256 fingerprint is the right one. It should be: %s": "" +
			"Laden Sie es herunter, und lassen Sie sich den SHA-256-Fingerabdruck der Datei von Ihrem Administrator bestätigen. Er sollte lauten: %s",
		"To compute it, run Get-FileHash %s in PowerShell, or shasum -a 256 %s on macOS and Linux.": "" +
			"Sie berechnen ihn in PowerShell mit Get-FileHash %s, unter macOS und Linux mit shasum -a 256 %s.",
		"Windows: open the file, choose Install Certificate, and select the store Trusted Root Certification Authorities.": "" +
			"Windows: Öffnen Sie die Datei, wählen Sie „Zertifikat installieren“ und den Speicher „Vertrauenswürdige Stammzertifizierungsstellen“.",
		"macOS: open the file in Keychain Access, and set its trust to Always Trust.": "" +
			"macOS: Öffnen Sie die Datei in der Schlüsselbundverwaltung, und wählen Sie „Immer vertrauen“.",
		"Linux and Firefox: import the file as an authority in the browser's certificate settings.": "" +
			"Linux und Firefox: Importieren Sie die Datei in den Zertifikatseinstellungen des Browsers als Zertifizierungsstelle.",
		"To sign in, also install the root certificate for %s and its subdomains. Its fingerprint is: %s": "" +
			"Installieren Sie für die Anmeldung auch das Stammzertifikat für %s und die Subdomains davon. Sein Fingerabdruck lautet: %s",
		"This site will soon switch to a new root certificate. Install that one too. Its fingerprint is: %s": "" +
			"Diese Website wechselt bald zu einem neuen Stammzertifikat. Installieren Sie auch dieses. Sein Fingerabdruck lautet: %s",
	}
}
