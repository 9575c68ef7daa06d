// Package pasted removes what editors, lists and browsers add to the text that an operator passes on.
package pasted

import "strings"

// ByteOrderMark is what some editors put before a text in UTF-8.
const ByteOrderMark = "\ufeff"

// Trim returns a text without a byte order mark before it, and without white space at its ends.
func Trim(text string) string {
	return strings.TrimSpace(strings.TrimPrefix(strings.TrimSpace(text), ByteOrderMark))
}

// JSON is [Trim] for a JSON value. It also turns CRLF into LF, which can't change a string, because those escape both.
func JSON(value string) string { return strings.ReplaceAll(Trim(value), "\r\n", "\n") }
