// Package identity says which texts every backend can store as a name. It is below the root package, which needs it.
package identity

import (
	"strings"
	"unicode/utf8"
)

// Flaw returns why a text of any length is no identity, or "".
func Flaw(id string) string {
	switch {
	case id == "":
		return "is empty"
	case strings.IndexByte(id, 0) >= 0:
		return "contains a NUL byte"
	case !utf8.ValidString(id):
		return "is not valid UTF-8"
	}
	return ""
}
