package account

import "time"

// LockoutWindow is how long a directory must receive no wrong password for an account before it resets its counter. Active Directory
// counts from the last wrong password, for 30 minutes by default. The extra minute covers a password that is still on its way.
const LockoutWindow = 31 * time.Minute
