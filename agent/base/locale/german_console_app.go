package locale

// germanConsoleApp returns the translations for the console's page of an app.
func germanConsoleApp() map[string]string {
	return map[string]string{
		"someone else":                              "jemand anderem",
		"it was last deployed by %s at %s":          "sie wurde zuletzt von %s am %s bereitgestellt",
		"its title changes from %.80q to %.80q":     "ihr Titel ändert sich von %.80q zu %.80q",
		"its kind changes from %.80q to %.80q":      "ihre Art ändert sich von %.80q zu %.80q",
		"its main file changes from %.80q to %.80q": "ihre Hauptdatei ändert sich von %.80q zu %.80q",
		"this replaces app %s and keeps its users and data, but %s; give a different project another name": "dies ersetzt die App %s und behält ihre Benutzer und Daten, aber %s; geben Sie einem anderen Projekt einen anderen Namen",

		"Apps":                       "Apps",
		"App":                        "App",
		"Number":                     "Nummer",
		"started":                    "gestartet",
		"Return to this":             "Hierher zurückkehren",
		"Manage app":                 "App verwalten",
		"Open app":                   "App öffnen",
		"Restart":                    "Neu starten",
		"Restart %s?":                "%s neu starten?",
		"Roll back":                  "Zurückrollen",
		"Roll back %s?":              "%s zurückrollen?",
		"Upload new version":         "Neue Version hochladen",
		"Upload a new version of %s": "Neue Version von %s hochladen",
		"Deploy":                     "Bereitstellen",
		"Deployments":                "Bereitstellungen",
		"Scheduled refresh":          "Geplante Aktualisierung",
		"Serves data of":             "Datenstand",
		"runs the script of app %s":  "führt das Skript der App %s aus",
		"Deploy app with a script":   "App mit Skript bereitstellen",
		"Isolation":                  "Isolierung",
		"starts on demand":           "startet bei Bedarf",
		"does not respond":           "antwortet nicht",
		"Zip file":                   "ZIP-Datei",
		"Running versions":           "Laufende Versionen",
		"current":                    "aktuell",
		"outdated":                   "veraltet",

		"No engine reports a running version.": "Keine Engine meldet eine laufende Version.",

		"No app has been deployed yet. Deploy one with usher app deploy.": "Es wurde noch keine App bereitgestellt. " +
			"Stellen Sie eine mit usher app deploy bereit.",
		"Shiny, Streamlit and other apps that usher starts when a user opens them.": "Shiny-, Streamlit- und andere Apps, " +
			"die usher startet, sobald ein Benutzer sie öffnet.",
		"This deploys the files of deployment %d again. The app's data stays as it is.": "Die Dateien der Bereitstellung %d werden " +
			"erneut bereitgestellt. Die Daten der App bleiben unverändert.",
		"No node runs an engine for apps.": "Auf keinem Knoten läuft eine Engine für Apps.",
		"The app's page shows its log.":    "Die Seite der App zeigt ihr Protokoll.",
		"%s could not be stored: %s":       "%s konnte nicht gespeichert werden: %s",
		"The zip file has no files.":       "Die ZIP-Datei enthält keine Dateien.",

		"This is not a zip file, or it has an invalid file name.": "Dies ist keine ZIP-Datei, oder sie " +
			"enthält einen ungültigen Dateinamen.",
		"The zip file has too many files, or they are too large.": "Die ZIP-Datei enthält zu viele oder zu große Dateien.",

		"New users get a new process once it is ready. Open pages keep theirs until they are reloaded.": "Neue Benutzer erhalten einen " +
			"neuen Prozess, sobald er bereit ist. Geöffnete Seiten behalten ihren, bis sie neu geladen werden.",
		"This undoes the last deployment (%s, %s). Deployments that have failed are skipped.": "Dies macht die letzte Bereitstellung " +
			"rückgängig (%s, %s). Fehlgeschlagene Bereitstellungen werden übersprungen.",
		"The files are deployed, but the app did not start on %s: %s": "Die Dateien sind bereitgestellt, aber die App ist auf %s " +
			"nicht gestartet: %s",
		"The content of the zip file replaces all files of the app. If it does not start, the previous version keeps serving.": "Der " +
			"Inhalt der ZIP-Datei ersetzt alle Dateien der App. Startet sie nicht, bleibt die vorige Version in Betrieb.",
		"At most %s, with %s files and %s unpacked. For a larger app, use the command below.": "Höchstens %s, mit %s Dateien und " +
			"entpackt %s. Verwenden Sie für eine größere App den folgenden Befehl.",
	}
}
