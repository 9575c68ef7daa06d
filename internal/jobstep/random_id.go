package jobstep

import "strings"

// IsRandomID reports whether an id has the form of [crypto/rand.Text], as those that the library makes up. Somebody may
// record an id of another form again, even if a wrapper or a remote caller says that it is random.
func IsRandomID(id string) bool {
	const alphabet, shortest = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567", 26
	return len(id) >= shortest && strings.Trim(id, alphabet) == ""
}
