package errorgroup

import (
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

var (
	mailAddress = regexp.MustCompile(`[\pL\d._%+*-]+@[\pL\d*-]+(\.[\pL\d*-]+)*`)

	// statusLabel matches the end of the text before an HTTP status.
	statusLabel = regexp.MustCompile(`(?i)(\bhttp(/\*)?( error)?|status([ _]?code)?)"?[ :=]+$`)

	// idLabel matches the end of the text before a value that is an id. Other quoted words stay, because they are mostly the names of
	// fields, columns and constraints, which tell one cause from another.
	idLabel = regexp.MustCompile(`(\b(?i:id|user|username|customer|account|order|invoice|tenant|owner|sku|token)|_(?i:id)|[a-z]I[Dd])("?:? ?["'` + "`" + `]|=)$`)

	// prefixedID matches an id such as cus_NffrFeUf, which can lack digits by chance.
	prefixedID = regexp.MustCompile(`^[a-z]{2,5}_[A-Za-z]{6,}$`)
)

// labelBytes is how much of the text before a word can be its label.
const labelBytes = 16

// terms are words with digits that are no ids.
var terms = []string{
	"base64", "ec2", "float32", "float64", "http2", "int32", "int64", "ipv4", "ipv6", "k8s", "md5", "oauth2", "s3", "sha1", "sha256",
	"sqlite3", "uint32", "uint64", "utf-8", "utf8", "x509",
}

const longestTerm = 7

// dateWords are masked beside a number.
var dateWords = strings.Fields("Mon Tue Wed Thu Fri Sat Sun Jan Feb Mar Apr May Jun Jul Aug Sep Oct Nov Dec AM PM")

// mask replaces the ids and numbers in one line. It runs for thousands of long errors on one page, so regular expressions see only
// short parts of most texts.
func mask(text string) string {
	text = maskMailAddresses(text)
	out := make([]byte, 0, len(text))
	for text != "" {
		if text[0] == ' ' {
			out = append(out, ' ')
			text = text[1:]
			continue
		}
		if n := colonAddressLen(text); n > 0 {
			out = appendPlaceholder(out)
			text = text[n:]
			continue
		}
		n := wordLen(text)
		if n == 0 {
			_, n = utf8.DecodeRuneInString(text)
		}
		out = appendWord(out, text[:n], text[n:])
		text = text[n:]
	}
	return string(out)
}

func maskMailAddresses(text string) string {
	if !strings.Contains(text, "@") {
		return text
	}
	fields := strings.Split(text, " ")
	for n, field := range fields {
		if strings.Contains(field, "@") {
			fields[n] = mailAddress.ReplaceAllLiteralString(field, placeholder)
		}
	}
	return strings.Join(fields, " ")
}

// appendWord appends a word or another character, or what stands for it. rest is the text after it.
func appendWord(out []byte, word, rest string) []byte {
	label := out[max(len(out)-labelBytes, 0):]
	switch {
	case isStatus(word) && statusLabel.Match(label):
		// 404 and 429 need different repairs, but one outage gives 502, 503 and 504 by turns.
		if word[0] == '5' {
			word = "5xx"
		}
	case word == placeholder, isID(word), isLabelledID(label, word, rest), isDateWord(label, word, rest):
		return appendPlaceholder(out)
	}
	return append(out, word...)
}

// appendPlaceholder joins the placeholder with a sign before it, and with the previous one if only punctuation is between them. So an
// address, a time or a list of numbers is one placeholder, however many parts it has.
func appendPlaceholder(out []byte) []byte {
	const separators, mostSeparators = " .,:/+-_%", 2
	for n := 0; n <= mostSeparators && n < len(out); n++ {
		last := out[len(out)-1-n]
		if last == placeholder[0] {
			return out[:len(out)-n]
		}
		if strings.IndexByte(separators, last) < 0 {
			break
		}
	}
	if n := len(out); n > 0 && (out[n-1] == '-' || out[n-1] == '+') {
		out = out[:n-1]
	}
	return append(out, placeholder...)
}

// isWordRune is false for the scripts without upper and lower case. Many of them have no spaces, so a sentence would be one word.
func isWordRune(r rune) bool { return unicode.IsLower(r) || unicode.IsUpper(r) || unicode.IsDigit(r) }

// wordLen returns the length of the word with which text begins. Hyphens and underscores inside it belong to it.
func wordLen(text string) (n int) {
	for at, r := range text {
		switch {
		case isWordRune(r):
			n = at + utf8.RuneLen(r)
		case n == 0, r != '-' && r != '_':
			return n
		}
	}
	return n
}

const hexDigits = "0123456789abcdefABCDEF"

// colonAddressLen returns the length of the IPv6 or MAC address with which text begins, or 0. Its parts can lack digits.
func colonAddressLen(text string) int {
	const longest, longestPart = 39, 4
	if strings.IndexByte(text[:min(len(text), longestPart+1)], ':') < 0 {
		return 0
	}
	head := text[:min(len(text), longest)]
	address := head[:len(head)-len(strings.TrimLeft(head, hexDigits+":"))]
	address = strings.TrimSuffix(address, ":")
	if strings.Count(address, ":") < 2 || wordLen(text[len(address):]) > 0 {
		return 0
	}
	return len(address)
}

func isStatus(word string) bool {
	return len(word) == 3 && word >= "100" && word <= "599" && strings.Trim(word, "0123456789") == ""
}

// isID reports whether a word is a number or looks like an id.
func isID(word string) bool {
	if strings.ContainsFunc(word, unicode.IsDigit) {
		return len(word) > longestTerm || !slices.Contains(terms, strings.ToLower(word))
	}
	const shortestHash = 7
	if len(word) < shortestHash {
		return false
	}
	return strings.Trim(word, hexDigits+"-") == "" || hasRandomCase(word)
}

// hasRandomCase tells a random id without digits from a name such as InvalidAccessKeyID, which has fewer capitals.
func hasRandomCase(word string) bool {
	const shortest = 16
	upper, lower := 0, 0
	for _, r := range word {
		if unicode.IsUpper(r) {
			upper++
		} else if unicode.IsLower(r) {
			lower++
		}
	}
	if upper > 1 && prefixedID.MatchString(word) {
		return true
	}
	letters := upper + lower
	return letters >= shortest && 3*upper >= letters && 4*lower >= letters
}

// isLabelledID reports whether a word is the whole value in a text such as user "alice" or id=alice.
func isLabelledID(label []byte, word, rest string) bool {
	if len(label) == 0 || wordLen(word) == 0 {
		return false
	}
	last := label[len(label)-1]
	isQuoted := strings.IndexByte("\"'`", last) >= 0 && rest != "" && rest[0] == last
	return (isQuoted || last == '=') && idLabel.Match(label)
}

func isDateWord(label []byte, word, rest string) bool {
	if word[0] < 'A' || word[0] > 'Z' || !slices.Contains(dateWords, word) {
		return false
	}
	rest = strings.TrimLeft(rest, ", ")
	next := rest[:wordLen(rest)]
	return strings.HasSuffix(string(label), placeholder+" ") || isID(next) || slices.Contains(dateWords, next)
}

// maskOwnID replaces an id where it is not a part of a longer word. An error that is nothing but the id keeps it, since no other word
// could tell its group from another.
func maskOwnID(text, id string) string {
	if id == "" || id == text || !strings.Contains(text, id) || mask(id) == placeholder {
		return text
	}
	var out strings.Builder
	for {
		before, after, isFound := strings.Cut(text, id)
		out.WriteString(before)
		if !isFound {
			return out.String()
		}
		previous, _ := utf8.DecodeLastRuneInString(out.String())
		next, _ := utf8.DecodeRuneInString(after)
		if isWordRune(previous) || isWordRune(next) {
			out.WriteString(id)
		} else {
			out.WriteString(placeholder)
		}
		text = after
	}
}
