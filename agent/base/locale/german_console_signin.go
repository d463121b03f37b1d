package locale

// germanConsoleSignIn has the console's texts for a sign-in that has ended.
func germanConsoleSignIn() map[string]string {
	return map[string]string{
		"Send again":             "Erneut senden",
		"Sign in from a new tab": "In einem neuen Tab anmelden",
		"This page keeps your input. Sign in again, then come back to this tab and send it.": "Diese Seite bewahrt Ihre Eingaben auf. Melden Sie sich neu an, kehren Sie dann zu diesem Tab zurück und senden Sie sie.",
		"Your input could not be kept. Sign in, then fill in the form again.":                "Ihre Eingaben konnten nicht aufbewahrt werden. Melden Sie sich an und füllen Sie das Formular erneut aus.",
		"Your sign-in has ended, so nothing was saved.":                                      "Ihre Anmeldung ist abgelaufen, daher wurde nichts gespeichert.",
	}
}
