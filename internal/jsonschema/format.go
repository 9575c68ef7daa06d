package jsonschema

import (
	"bytes"
	"regexp"
	"time"

	"github.com/countersign/countersign/internal/jsonvalue"
)

// formats are those that are checked. All others are ignored, as the drafts allow: there is no
// check of e-mail addresses, host names, URLs and regular expressions of ECMAScript that everybody
// agrees on.
//
// The checks allocate nothing. The parsers of time and net/netip allocate an error for each wrong text.
var formats = map[string]func(text []byte) bool{
	"date":         isDate,
	"time":         isTime,
	"date-time":    isDateTime,
	"ipv4":         ipv4Pattern.Match,
	"ipv6":         isIPv6,
	"json-pointer": func(text []byte) bool { return jsonvalue.PointerFault(text) == "" },
}

const (
	octet  = `(25[0-5]|2[0-4]\d|1\d\d|[1-9]?\d)`
	ipv4   = octet + `(\.` + octet + `){3}`
	group  = `[[:xdigit:]]{1,4}`
	groups = `(` + group + `:)*`
)

var (
	datePattern = regexp.MustCompile(`^\d{4}-(0[1-9]|1[0-2])-[0-3]\d$`)
	// timePattern is the full-time of RFC 3339.
	timePattern = regexp.MustCompile(`^([01]\d|2[0-3]):[0-5]\d:([0-5]\d|60)(\.\d+)?([Zz]|[+-]([01]\d|2[0-3]):[0-5]\d)$`)
	ipv4Pattern = regexp.MustCompile(`^` + ipv4 + `$`)
	// ipv6Pattern takes any number of groups.
	ipv6Pattern = regexp.MustCompile(`^((` + groups + group + `)?::)?(` + groups + `(` + group + `|` + ipv4 + `))?$`)
)

func isDate(text []byte) bool {
	if !datePattern.Match(text) {
		return false
	}
	year := 100*twoDigits(text) + twoDigits(text[2:])
	day := twoDigits(text[8:])
	return time.Date(year, time.Month(twoDigits(text[5:])), day, 0, 0, 0, 0, time.UTC).Day() == day
}

// isTime also takes a leap second, which is the last one of a day in UTC.
func isTime(text []byte) bool {
	if !timePattern.Match(text) {
		return false
	}
	minutes := minutesOf(text)
	switch offset := text[len(text)-len("+00:00"):]; offset[0] {
	case '+':
		minutes -= minutesOf(offset[1:])
	case '-':
		minutes += minutesOf(offset[1:])
	}
	const day = 24 * 60
	return twoDigits(text[6:]) != 60 || (minutes+day)%day == day-1
}

// minutesOf converts a text that begins like "08:30".
func minutesOf(text []byte) int { return 60*twoDigits(text) + twoDigits(text[3:]) }

func twoDigits(text []byte) int { return int(text[0]-'0')*10 + int(text[1]-'0') }

func isDateTime(text []byte) bool {
	at := bytes.IndexAny(text, "Tt")
	return at >= 0 && isDate(text[:at]) && isTime(text[at+1:])
}

func isIPv6(text []byte) bool {
	if !ipv6Pattern.Match(text) {
		return false
	}
	n := 0 // groups of 16 bits
	for i, b := range text {
		if b != ':' && (i == 0 || text[i-1] == ':') {
			n++
		}
	}
	if bytes.IndexByte(text, '.') >= 0 {
		n++
	}
	if bytes.Contains(text, []byte("::")) {
		return n < 8
	}
	return n == 8
}
