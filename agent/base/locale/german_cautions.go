package locale

// germanCautions returns the translations of the API's questions and warnings about a change.
func germanCautions() map[string]string {
	return map[string]string{
		"signing in requires HTTPS, so this locks out the users of application %s unless something else serves it":                        "die Anmeldung erfordert HTTPS, daher sperrt diese Änderung die Benutzer der Anwendung %s aus, sofern kein anderer Dienst HTTPS bereitstellt",
		"browsers will refuse %s until they have the root of a new private CA, which usher cluster ca --doors prints":                     "Browser lehnen %s ab, bis sie das Stammzertifikat einer neuen privaten CA haben; usher cluster ca --doors gibt es aus",
		"this deletes the grants of application %s, so a new application of that name does not have them: %s":                             "die Berechtigungen der Anwendung %s werden gelöscht, und eine neue Anwendung dieses Namens hat sie nicht: %s",
		"users of the default application may see the catalog entries of application %s, such as %s; remove them too":                     "Benutzer der Standardanwendung sehen möglicherweise die Portalangaben der Anwendung %s, etwa die zu %s; entfernen Sie auch diese",
		"rule %s has no effect, because application default has no engine; name the application, as in %s":                                "die Regel %s ist wirkungslos, weil die Anwendung default keine Engine hat; nennen Sie die Anwendung, wie in %s",
		"a catalog entry without an application has no effect, because application default has no engine; name the application, as in %s": "Portalangaben ohne Anwendung sind wirkungslos, weil die Anwendung default keine Engine hat; nennen Sie die Anwendung, wie in %s",
		"this removes engines with %s and disconnects their pages; to avoid that, first run usher node drain NODE --engine ENGINE":        "diese Änderung entfernt Engines (%s) und trennt deren Seiten; um das zu vermeiden, führen Sie zuerst usher node drain NODE --engine ENGINE aus",
		"this replaces the automatic certificates of %s, so their users must trust %s; usher cluster certificate remove %s undoes that":   "die automatischen Zertifikate von %s werden ersetzt, daher müssen deren Benutzer %s vertrauen; usher cluster certificate remove %s macht das rückgängig",
		"application %s opens %s to users whom application %s refuses there":                                                              "die Anwendung %s öffnet %s für Benutzer, welche die Anwendung %s dort abweist",
		"an application loses its last engine, so it refuses new sessions until one is active":                                            "eine Anwendung verliert ihre letzte Engine und lehnt neue Sitzungen ab, bis wieder eine aktiv ist",
		"these applications lose their last engine, so they refuse new sessions until one is active: %s":                                  "diese Anwendungen verlieren ihre letzte Engine und lehnen neue Sitzungen ab, bis wieder eine aktiv ist: %s",
		"%q is one name, not a list: to give several, repeat the flag, or use one line for each":                                          "%q ist ein einzelner Name, keine Liste: Schreiben Sie jeden Namen in eine eigene Zeile",
		"this is the first grant of application %s, %s":                                                                                   "dies ist die erste Berechtigung der Anwendung %s. %s",
		"so it denies access to everyone except %s":                                                                                       "Zugriff haben danach nur noch %s",
		"which has no sign-in (user.source is none), so it locks everyone out until you run usher provider use":                           "Die Anwendung hat keine Anmeldung (user.source ist none), daher sind alle ausgesperrt, bis Sie usher provider use ausführen",
		"so it refuses every user at all addresses except %s, until you add a grant for the users":                                        "Alle Benutzer werden an allen Adressen außer %s abgewiesen, bis Sie eine Berechtigung für sie anlegen",
		"%s, who can open %s. Until you add more grants, everything else is closed":                                                       "%s, und zwar auf %s. Alles andere ist gesperrt, bis Sie weitere Berechtigungen anlegen",
		"so it admits anyone, even without a sign-in":                                                                                     "Sie lässt alle zu, auch ohne Anmeldung",
		"so it opens the document, and every address that names no document, to anyone":                                                   "Sie öffnet das Dokument und jede Adresse, die kein Dokument nennt, für alle",
		"%s, who can also open every address that names no document":                                                                      "%s, auch auf jede Adresse, die kein Dokument nennt",
		"other documents":  "andere Dokumente",
		"the documents %s": "die Dokumente %s",
		"%s. Until you add more grants, no one can open %s. Open connections to the application are closed once":                                         "%s. Bis Sie weitere Berechtigungen anlegen, kann niemand %s öffnen. Offene Verbindungen zur Anwendung werden einmal unterbrochen",
		"new sessions will be refused, because license.required is set":                                                                                  "neue Sitzungen werden abgelehnt, weil license.required gesetzt ist",
		"users sign in with provider %s now; this signs everyone out, and admits the users of provider %s instead":                                       "Benutzer melden sich derzeit über den Anbieter %s an; diese Änderung meldet alle ab und lässt stattdessen die Benutzer des Anbieters %s zu",
		"neither the console nor an application has the host %s: if it is mistyped, no one can sign in until you correct it":                             "weder die Konsole noch eine Anwendung hat den Host %s: Bei einem Tippfehler kann sich niemand anmelden, bis Sie ihn korrigieren",
		"the cluster creates a new root for %s, which browsers do not trust yet":                                                                         "der Cluster erstellt für %s ein neues Stammzertifikat, dem Browser noch nicht vertrauen",
		"users still sign in at %s (sign_in.url), so that name must keep pointing to the doors; to move the sign-in, run usher provider use %s --url %s": "Benutzer melden sich weiterhin unter %s an (sign_in.url), daher muss dieser Name weiter auf den Cluster zeigen; um die Anmeldung zu verlegen, führen Sie usher provider use %s --url %s aus",
		"to avoid that, use --writes direct, or declare files in a library that is not writable":                                                         "um das zu vermeiden, verwenden Sie --writes direct, oder geben Sie Dateien in einer nicht beschreibbaren Bibliothek an",
		"while task %s runs, its node holds back people's changes in writable libraries, and those can fail the run; %s":                                 "während die Aufgabe %s läuft, hält ihr Knoten Änderungen von Personen in beschreibbaren Bibliotheken zurück, und diese können den Lauf scheitern lassen; %s",
		"a failed run of task %s also undoes what people on its node have changed in the declared files of library %s; %s":                               "ein fehlgeschlagener Lauf der Aufgabe %s macht auch rückgängig, was Personen auf ihrem Knoten an den angegebenen Dateien der Bibliothek %s geändert haben; %s",
	}
}
