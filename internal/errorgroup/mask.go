package errorgroup

import (
	"bytes"
	"cmp"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

var (
	mailAddress = regexp.MustCompile(`[\pL\d._%+*-]+('\pL[\pL\d._%+*-]*)?@[\pL\d*-]+(\.[\pL\d*-]+)*`)

	// prefixedID matches an id such as cus_NffrFeUf, which can lack digits by chance.
	prefixedID = regexp.MustCompile(`^[a-z]{2,5}_[A-Za-z]{6,}$`)
)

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
	text = maskMailAddresses(maskURLs(text))
	out := make([]byte, 0, len(text))
	for at := 0; at < len(text); {
		before, rest := text[:at], text[at:]
		if rest[0] == ' ' {
			out = append(out, ' ')
			at++
			continue
		}
		if n := cmp.Or(colonAddressLen(rest), base64Len(before, rest), quotedValueLen(before, rest), keyValuesLen(before, rest)); n > 0 {
			out = appendPlaceholder(out)
			at += n
			continue
		}
		n := wordLen(rest)
		if n == 0 {
			_, n = utf8.DecodeRuneInString(rest)
		}
		out = appendWord(out, before, rest[:n], rest[n:])
		at += n
	}
	return string(out)
}

// maskURLs keeps only the scheme and the host of each URL. Nothing tells a slug or a signature from the other parts of a path or a query.
func maskURLs(text string) string {
	var out strings.Builder
	for {
		before, after, isFound := strings.Cut(text, "://")
		if !isFound {
			return out.String() + text
		}
		address := after
		if end := strings.IndexAny(after, " <>\"`"); end >= 0 {
			address = after[:end]
		}
		address = strings.TrimRight(address, ".,:;')]")
		text = after[len(address):]
		if end := strings.IndexAny(address, "/?#"); end >= 0 {
			address = address[:end] + "/" + placeholder
		}
		out.WriteString(before + "://" + address)
	}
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

// appendWord appends a word or another character, or what stands for it. before and rest are the original text around it.
func appendWord(out []byte, before, word, rest string) []byte {
	switch {
	case word == placeholder, isAssignedID(before, word), isDateWord(out, word, rest):
		return appendPlaceholder(out)
	case !isID(word):
		return append(out, word...)
	case isSMTPReply(before, word, rest): // 450 is tried again, and 550 is final
		return append(out, word[:smtpCodeLen]...)
	case isHTTPStatus(before, word, rest):
		// 404 and 429 need different repairs, but one outage gives 502, 503 and 504 by turns.
		if word[0] == '5' {
			word = "5xx"
		}
		return append(out, word...)
	case isErrorCode(before, word, rest):
		return append(out, word...)
	case isNameLabel(labelOf(before)):
		return appendName(out, word)
	}
	return appendPlaceholder(out)
}

// appendName appends the name of a column or the like without its numbers, so that address_line1 differs from vat_id2, but the table
// events_2026 not from events_2027.
func appendName(out []byte, name string) []byte {
	for n, part := range strings.Split(name, "_") {
		if n > 0 {
			out = append(out, '_')
		}
		letters := strings.TrimRight(part, digits)
		isRandom := isID(letters) || strings.Trim(letters, hexDigits) == ""
		switch {
		case !isID(part):
			out = append(out, part...)
		case isRandom:
			out = appendPlaceholder(out)
		default:
			out = append(out, letters+placeholder...)
		}
	}
	return out
}

// quotedItems are the texts between the first placeholder in a list of quoted ids and the next.
var quotedItems = [][]byte{[]byte(`*" "`), []byte(`*","`), []byte(`*", "`), []byte(`*','`), []byte(`*', '`)}

// appendPlaceholder joins the placeholder with a sign before it, and with the previous one if only punctuation is between them. So an
// address, a time or a list of ids is one placeholder, however many parts it has.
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
	for _, item := range quotedItems {
		if bytes.HasSuffix(out, item) {
			return out[:len(out)-len(item)+len(placeholder)]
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

const (
	digits    = "0123456789"
	hexDigits = digits + "abcdefABCDEF"
)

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

func isBase64Byte(c byte) bool {
	isLetter := ('a' <= c && c <= 'z') || ('A' <= c && c <= 'Z')
	return isLetter || ('0' <= c && c <= '9') || c == '+' || c == '/'
}

// base64Len returns the length of the base64 with which text begins, or 0. Its parts between + and / can lack digits.
func base64Len(before, text string) int {
	const shortest = 20
	if before != "" && isBase64Byte(before[len(before)-1]) {
		return 0
	}
	n := 0
	for n < len(text) && isBase64Byte(text[n]) {
		n++
	}
	if n < shortest {
		return 0
	}
	body := text[:n]
	rest := strings.TrimLeft(text[n:], "=")
	token := text[:len(text)-len(rest)]
	isAssignment := token != body && wordLen(rest) > 0
	isPath := !strings.ContainsAny(token, "+=") && slices.ContainsFunc(strings.Split(body, "/"), isPlainWord)
	hasBothCases := body != strings.ToLower(body) && body != strings.ToUpper(body)
	if isAssignment || isPath || !hasBothCases || !strings.ContainsAny(token, digits+"+=") {
		return 0
	}
	return len(token)
}

// isPlainWord reports whether a part of a path is too long to lack digits and inner capitals by chance.
func isPlainWord(part string) bool {
	const shortest = 5
	return len(part) >= shortest && !strings.ContainsFunc(part[1:], func(r rune) bool { return !unicode.IsLower(r) })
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

// isDateWord reports whether a word is a part of a date. out is the pattern so far.
func isDateWord(out []byte, word, rest string) bool {
	if word[0] < 'A' || word[0] > 'Z' || !slices.Contains(dateWords, word) {
		return false
	}
	rest = strings.TrimLeft(rest, ", ")
	next := rest[:wordLen(rest)]
	return bytes.HasSuffix(out, []byte(placeholder+" ")) || isID(next) || slices.Contains(dateWords, next)
}

// commonWords are in many errors by chance. Some are also ids, such as the codes of countries and languages.
var commonWords = strings.Fields(`a after all an and any are as at be been but by can do error failed for from has have if in is it its
	me my new no not of on one or so such that the this to too up us was we with`)

// maskOwnID replaces an id where it is not a part of a longer word. An error that is nothing but the id keeps it, since no other word
// could tell its group from another.
func maskOwnID(text, id string) string {
	if id == "" || id == text || !strings.Contains(text, id) || mask(id) == placeholder {
		return text
	}
	isCommon := slices.Contains(commonWords, id)
	var out strings.Builder
	for {
		before, after, isFound := strings.Cut(text, id)
		out.WriteString(before)
		if !isFound {
			return out.String()
		}
		previous, _ := utf8.DecodeLastRuneInString(out.String())
		next, _ := utf8.DecodeRuneInString(after)
		isInWord := isWordRune(previous) || isWordRune(next)
		if isInWord || (isCommon && isInSentence(out.String(), id, after)) {
			out.WriteString(id)
		} else {
			out.WriteString(placeholder)
		}
		text = after
	}
}

// isInSentence reports whether a common word has its usual meaning, as "no" has in "no such host" but not in "rates for no: timeout".
func isInSentence(before, word, after string) bool {
	isLabelledLetter := len(word) == 1 && isIDLabel(labelOf(before)) // as in "order a has no address"
	return strings.HasPrefix(after, " ") && !isLabelledLetter
}
