package locale

// germanDoor has the texts of agent/door: those of frames, and of the page after a sign-out.
func germanDoor() map[string]string {
	return map[string]string{
		"Please sign in":    "Bitte melden Sie sich an",
		"Is it still you?":  "Sind Sie es noch?",
		"You are signed in": "Sie sind angemeldet",
		"Continue":          "Weiter",
		"Open in a new tab": "In neuem Tab öffnen",

		"You are signed out":       "Sie sind abgemeldet",
		"Sign in again":            "Wieder anmelden",
		"Sign in as somebody else": "Als jemand anderes anmelden",
		"Sign out of %s, too":      "Auch bei %s abmelden",

		"%s may still know you, and sign you in again without a question.":   "%s kennt Sie vielleicht noch und meldet Sie dann ohne Nachfrage wieder an.",
		"The cluster cannot take note of it now. It will as soon as it can.": "Der Cluster kann das gerade nicht vermerken. Er holt es nach, sobald er kann.",

		"This part of the page is for signed-in users. You sign in in a window of its own.": "Dieser Teil der Seite ist für angemeldete Benutzer. Sie melden sich in einem eigenen Fenster an.",
		"Your sign-in is checked from time to time. A window opens for a moment.":           "Ihre Anmeldung wird von Zeit zu Zeit geprüft. Dazu öffnet sich kurz ein Fenster.",
		"What you sent has not arrived. Sign in, then send it again.":                       "Was Sie gesendet haben, ist nicht angekommen. Melden Sie sich an und senden Sie es noch einmal.",
		"When you have signed in, press the button once more.":                              "Wenn Sie sich angemeldet haben, drücken Sie die Schaltfläche noch einmal.",

		"Your browser has not opened the window. Allow pop-ups for this page and try again, or open this part in a new tab.": "Ihr Browser hat das Fenster nicht geöffnet. Erlauben Sie Pop-ups für diese Seite und versuchen Sie es noch einmal, oder öffnen Sie diesen Teil in einem neuen Tab.",
		"That did not work. Try again. If your browser keeps no cookies for parts of pages, open this part in a new tab.":    "Das hat nicht geklappt. Versuchen Sie es noch einmal. Wenn Ihr Browser für Teile von Seiten keine Cookies speichert, öffnen Sie diesen Teil in einem neuen Tab.",
		"Close this window. If the page that you came from still shows its button, press it once more.":                      "Schließen Sie dieses Fenster. Wenn die Seite, von der Sie kommen, noch ihre Schaltfläche zeigt, drücken Sie sie noch einmal.",
	}
}
