package locale

// germanDoor returns the German texts of the door's pages for frames, sign-in and sign-out.
func germanDoor() map[string]string {
	return map[string]string{
		"Please sign in":       "Bitte melden Sie sich an",
		"Confirm your sign-in": "Bestätigen Sie Ihre Anmeldung",
		"You are signed in":    "Sie sind angemeldet",
		"Reloading the page":   "Die Seite wird neu geladen",
		"Continue":             "Weiter",
		"Open in a new tab":    "In neuem Tab öffnen",

		"You are signed out":           "Sie sind abgemeldet",
		"Sign in again":                "Wieder anmelden",
		"Sign in with another account": "Mit einem anderen Konto anmelden",
		"Also sign out of %s":          "Auch bei %s abmelden",
		"Sign out of %s?":              "Bei %s abmelden?",
		"Cannot sign you out of %s":    "Abmeldung bei %s nicht möglich",

		"Your session there may already have ended. To be sure, sign out on the provider's own site.": "Ihre Sitzung dort ist vielleicht schon beendet. Melden Sie sich zur Sicherheit auf der Website des Anbieters ab.",

		"You may still be signed in to %s, which can sign you in here again automatically.":      "%s kennt Sie vielleicht noch und meldet Sie dann ohne Nachfrage wieder an.",
		"The cluster cannot record your sign-out right now, but will do so as soon as possible.": "Der Cluster kann Ihre Abmeldung gerade nicht vermerken. Er holt es nach, sobald er kann.",

		"You need to sign in to see this content. Sign-in opens in a separate window.": "Dieser Teil der Seite ist für angemeldete Benutzer. Sie melden sich in einem eigenen Fenster an.",
		"Your sign-in is checked periodically. A window will open briefly.":            "Ihre Anmeldung wird von Zeit zu Zeit geprüft. Dazu öffnet sich kurz ein Fenster.",
		"Your data was not submitted. Sign in, then submit it again.":                  "Was Sie gesendet haben, ist nicht angekommen. Melden Sie sich an und senden Sie es noch einmal.",
		"After you have signed in, click the button again.":                            "Wenn Sie sich angemeldet haben, drücken Sie die Schaltfläche noch einmal.",

		"Your browser blocked the sign-in window. Allow pop-ups and try again, or open this content in a new tab.": "Ihr Browser hat das Fenster nicht geöffnet. Erlauben Sie Pop-ups für diese Seite und versuchen Sie es noch einmal, oder öffnen Sie diesen Teil in einem neuen Tab.",
		"Sign-in failed. Try again. If your browser blocks cookies in embedded content, open it in a new tab.":     "Die Anmeldung ist fehlgeschlagen. Versuchen Sie es noch einmal. Wenn Ihr Browser für Teile von Seiten keine Cookies speichert, öffnen Sie diesen Teil in einem neuen Tab.",
		"Close this window. If the previous page still shows the sign-in button, click it again.":                  "Schließen Sie dieses Fenster. Wenn die Seite, von der Sie kommen, noch ihre Schaltfläche zeigt, drücken Sie sie noch einmal.",
	}
}
