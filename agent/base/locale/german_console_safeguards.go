package locale

// germanConsoleSafeguards returns the translations of the console's questions and warnings about what a change or an outage means.
func germanConsoleSafeguards() map[string]string {
	return map[string]string{
		"%s could not reach %s for %s from %s": "%s konnte %s %s lang nicht erreichen, ab %s",
		"%s has not reached %s since %s":       "%s erreicht %s seit %s nicht",
		"Browsers will refuse %s until they have the root of a new private CA, which the page /usher/ca offers.": "Browser lehnen %s ab, bis sie das Stammzertifikat einer neuen privaten CA haben. Die Seite /usher/ca bietet es an.",
		"Created by": "Erstellt von",
		"Close a database before you upload it, and do not upload its journal.":                                 "Schließen Sie eine Datenbank vor dem Hochladen, und laden Sie ihr Journal nicht hoch.",
		"Its replacement does not get these files.":                                                             "Sein Ersatz erhält diese Dateien nicht.",
		"Make this change although it can lock users out":                                                       "Ändern, obwohl das Benutzer aussperren kann",
		"Make this change although it ends open pages":                                                          "Ändern, obwohl das offene Seiten beendet",
		"Neither the console nor an application has the host %s. If it is mistyped, no one can sign in.":        "Weder die Konsole noch eine Anwendung hat den Host %s. Bei einem Tippfehler kann sich niemand anmelden.",
		"Signing in requires HTTPS, so this locks the application's users out unless something else serves it.": "Die Anmeldung erfordert HTTPS. Diese Änderung sperrt die Benutzer der Anwendung daher aus, sofern kein anderer Dienst HTTPS bereitstellt.",
		"The archived logs are deleted on all nodes.":                                                           "Die archivierten Protokolle werden auf allen Knoten gelöscht.",
		"The same server still takes users as %s. Drain that too before you stop it.":                           "Derselbe Server nimmt als %s weiterhin Benutzer an. Lassen Sie auch diese Engine auslaufen, bevor Sie ihn stoppen.",
		"The task %s is saved":      "Die Aufgabe %s ist gespeichert",
		"The user %s is signed out": "Der Benutzer %s ist abgemeldet",
		"The user's tokens could not be listed. Check the page Credentials.":                                                                                                      "Die Tokens des Benutzers konnten nicht aufgelistet werden. Prüfen Sie die Seite Zugangsdaten.",
		"This looks like a list, but a grant has one pattern. Add one grant for each folder or document. If a name really has that comma or space, write the wildcard ? instead.": "Das sieht wie eine Liste aus, aber eine Berechtigung hat nur ein Muster. Legen Sie für jeden Ordner und jedes Dokument eine eigene an. Wenn ein Name dieses Komma oder Leerzeichen wirklich enthält, schreiben Sie stattdessen den Platzhalter ?.",
		"This name already has access through %s. Check that this is meant for the new user.":                                                                                     "Dieser Name hat bereits Zugriff durch %s. Prüfen Sie, ob das für den neuen Benutzer gedacht ist.",
		"This password is easy to guess. Use at least %d characters.":                                                                                                             "Dieses Passwort ist leicht zu erraten. Verwenden Sie mindestens %d Zeichen.",
		"Users of the default application may see its portal details, such as those of %s.":                                                                                       "Benutzer der Standardanwendung sehen möglicherweise ihre Angaben im Portal, etwa die zu %s.",
	}
}
