package locale

// germanApps returns the German texts of the pages that users see instead of an app.
func germanApps() map[string]string {
	return map[string]string{
		"Starting %s":        "%s wird gestartet",
		"%s has no data yet": "%s hat noch keine Daten",
		"%s is busy":         "%s ist beschäftigt",
		"%s could not start": "%s konnte nicht gestartet werden",
		"%s has stopped":     "%s wurde beendet",
		"App not found":      "App nicht gefunden",
		"Open the app again": "App erneut öffnen",

		"Reconnecting…":                  "Die Verbindung wird wiederhergestellt …",
		"This page's session has ended.": "Die Sitzung dieser Seite ist beendet.",
		"Reload and start over":          "Neu laden und von vorn beginnen",

		"The app will open as soon as it is ready.":          "Die App öffnet sich, sobald sie bereit ist.",
		"There is no app at this address.":                   "Unter dieser Adresse gibt es keine App.",
		"The app used more memory than it is allowed.":       "Die App hat mehr Arbeitsspeicher belegt als erlaubt.",
		"Your administrator can find the reason in its log.": "Ihr Administrator findet den Grund im Protokoll der App.",

		"If a link in an app led here, your administrator can deploy that app with --own-host.": "Falls ein Link in einer App " +
			"hierher geführt hat, kann Ihr Administrator diese App mit --own-host bereitstellen.",
	}
}
