package repeat

import (
	"strings"
	"unicode/utf8"
)

// omission stands for the middle of an error that is too long.
const omission = " … "

// ErrorText returns valid UTF-8 without NUL bytes, of at most so many bytes: some databases refuse anything else.
//
// A longer error loses its middle. Go wraps errors from the outside in, so its beginning says what was tried, and its end has the cause.
func ErrorText(text string, most int) string {
	if len(text) <= most {
		text = repaired(text) // this can make it longer
	}
	if len(text) <= most {
		return text
	}
	room := most - len(omission)
	if room < 2*utf8.UTFMax {
		return Beginning(text, most)
	}
	beginning := Beginning(text, room/2)
	return beginning + omission + ending(text, room-len(beginning))
}

// Beginning is [ErrorText] for a text whose end matters least.
func Beginning(text string, most int) string {
	if len(text) > most {
		end := most
		for end > 0 && end > most-utf8.UTFMax && !utf8.RuneStart(text[end]) {
			end--
		}
		text = text[:end]
	}
	text = repaired(text)
	if len(text) > most { // the replacement characters are longer
		text = strings.ToValidUTF8(text[:most], "")
	}
	return text
}

// ending returns the last bytes of a text, repaired.
func ending(text string, most int) string {
	return lastRunes(repaired(lastRunes(text, most)), most)
}

// lastRunes returns at most so many bytes, and splits no character.
func lastRunes(text string, most int) string {
	if len(text) <= most {
		return text
	}
	start := len(text) - most
	for limit := min(start+utf8.UTFMax-1, len(text)); start < limit && !utf8.RuneStart(text[start]); {
		start++
	}
	return text[start:]
}

func repaired(text string) string {
	return strings.ReplaceAll(strings.ToValidUTF8(text, "\uFFFD"), "\x00", "\uFFFD")
}
