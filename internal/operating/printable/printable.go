// Package printable makes JSON safe to print on a terminal. Stored text can have anything. It also adapts the library's advice
// to the program that prints it.
package printable

import (
	"bytes"
	"fmt"
	"unicode"
	"unicode/utf16"
)

func isControl(r rune) bool { return r != '\n' && !unicode.IsPrint(r) }

// JSONLines escapes what package json leaves as it is in strings, although it can control a terminal or hide text: DEL, the C1 controls
// and the marks of writing direction, for example. The lines must be compact, and keep their meaning. The result can be lines itself.
func JSONLines(lines []byte) []byte { return escape(lines, isControl) }

// ASCIILines is [JSONLines] that also escapes all but ASCII. So the lines keep their meaning in a program that reads
// them in another code page, as PowerShell does with the output that it redirects.
func ASCIILines(lines []byte) []byte {
	return escape(lines, func(r rune) bool { return r > unicode.MaxASCII || isControl(r) })
}

func escape(lines []byte, needsEscape func(rune) bool) []byte {
	if !bytes.ContainsFunc(lines, needsEscape) {
		return lines
	}
	escaped := make([]byte, 0, len(lines))
	for _, r := range string(lines) {
		if !needsEscape(r) {
			escaped = append(escaped, string(r)...)
			continue
		}
		for _, unit := range utf16.AppendRune(nil, r) {
			escaped = fmt.Appendf(escaped, `\u%04x`, unit)
		}
	}
	return escaped
}
