package errorgroup

import (
	"regexp"
	"slices"
	"strings"
	"unicode"
)

// The word before a value is its label. It tells what the value alone can't: 404 is a status or an order, and "email" is a column or
// a user. Without a known label, a number is masked and a word stays.

// labelBytes is how much of the text before a value is searched for its label.
const labelBytes = 48

const quotes = "\"'`"

func isQuote(c byte) bool { return strings.IndexByte(quotes, c) >= 0 }

// cutLabel returns the last word of a text that ends as in `user `, `user="` or `"users": ["`, and the text before that word.
func cutLabel(text string) (before, label string) {
	text = strings.TrimRight(text[max(len(text)-labelBytes, 0):], " :=["+quotes)
	before = strings.TrimRightFunc(text, isWordRune)
	return strings.TrimSuffix(before, "_"), text[len(before):]
}

func labelOf(text string) string {
	_, label := cutLabel(text)
	return label
}

// isIDLabel reports whether a label, in the singular or the plural, names ids.
func isIDLabel(label string) bool {
	label = strings.TrimSuffix(label, "s")
	switch strings.ToLower(label) {
	case "id", "user", "username", "customer", "account", "order", "invoice", "tenant", "owner", "product", "sku", "slug", "token":
		return true
	}
	stem := strings.TrimSuffix(strings.TrimSuffix(label, "ID"), "Id")
	return stem != label && stem != "" && unicode.IsLower(rune(stem[len(stem)-1])) // as in orderID, but not in INVALID
}

// isNameLabel reports whether a label names a part of a schema. Such names tell one cause from another.
func isNameLabel(label string) bool {
	switch strings.ToLower(label) {
	case "column", "field", "constraint", "relation", "table", "property", "attribute", "parameter":
		return true
	}
	return false
}

// isAssignedID reports whether a word is the value in a text such as id=alice.
func isAssignedID(before, word string) bool {
	return strings.HasSuffix(before, "=") && wordLen(word) > 0 && isIDLabel(labelOf(before))
}

// quotedValueLen returns the length of the id or the input with which text begins, if before ends with its opening quote. Of a list
// it takes all items. Other quoted words stay, because they are mostly names and messages.
func quotedValueLen(before, text string) int {
	if before == "" || !isQuote(before[len(before)-1]) {
		return 0
	}
	quote := before[len(before)-1]
	before = before[:len(before)-1]
	isOpening := before != "" && strings.IndexByte(" :=[", before[len(before)-1]) >= 0
	if !isOpening || !isValueLabel(before) {
		return 0
	}
	end := closingQuote(text, quote)
	if end >= 0 && isIDLabel(labelOf(before)) && isMessage(text[:end]) { // as in charge order: "card declined"
		return 0
	}
	for end >= 0 && strings.HasSuffix(before, "[") {
		next := strings.TrimLeft(text[end+1:], ", ")
		if next == "" || next[0] != quote {
			break
		}
		n := closingQuote(next[1:], quote)
		if n < 0 {
			break
		}
		end = len(text) - len(next) + 1 + n
	}
	return max(end, 0)
}

// isMessage tells a sentence from an id or a person's name: it has several words, and the last one is in lower case.
func isMessage(text string) bool {
	space := strings.LastIndexByte(text, ' ')
	last := strings.TrimRight(text[space+1:], ".!")
	return space > 0 && last != "" && strings.TrimFunc(last, unicode.IsLower) == ""
}

// keyValuesLen returns the length of the values with which text begins, if before ends as in Postgres's "Key (login)=(".
func keyValuesLen(before, text string) int {
	if !strings.HasSuffix(before, ")=(") {
		return 0
	}
	depth := 1
	for at := range len(text) {
		switch text[at] {
		case '(':
			depth++
		case ')':
			depth--
		}
		if depth == 0 {
			return at
		}
	}
	return 0
}

// closingQuote returns the index of the first quote that is not escaped, or -1.
func closingQuote(text string, quote byte) int {
	for at := 0; at < len(text); at++ {
		switch text[at] {
		case quote:
			return at
		case '\\':
			at++
		}
	}
	return -1
}

// isValueLabel reports whether a text ends with the label of an id, or of an input that strconv, time or a database could not parse.
func isValueLabel(text string) bool {
	before, label := cutLabel(text)
	switch {
	case isIDLabel(label), label == "parsing", label == "parse", label == "value", label == "entry":
		return true
	case label == "time":
		return labelOf(before) == "parsing"
	}
	isAfterType := strings.Contains(before, "for type ") || strings.Contains(before, "for enum ")
	return isAfterType && strings.HasSuffix(text, ": ")
}

func isNumber(word string) bool { return strings.Trim(word, digits) == "" }

// isHTTPStatus reports whether a word is plainly an HTTP status.
func isHTTPStatus(before, word, rest string) bool {
	if len(word) != 3 || !isNumber(word) || word < "100" || word > "599" {
		return false
	}
	// A label such as "returned" also comes before counts and amounts.
	isFailure := (word >= "400" && word <= "431") || (word >= "500" && word <= "511")
	isLikely := isFailure && !isCount(rest)

	earlier, label := cutLabel(before)
	previous := strings.ToLower(labelOf(earlier))
	switch strings.ToLower(label) {
	case "http", "status", "statuscode":
		return true
	case "code":
		isAlone := previous == "" // as in JSON, and unlike a coupon code
		return slices.Contains([]string{"status", "response", "http"}, previous) || (isAlone && isLikely)
	case "error":
		return previous == "http" || (label == "Error" && isLikely)
	case "returned", "responded", "replied", "answered", "response", "got":
		return isLikely
	case "with":
		return isLikely && slices.Contains([]string{"responded", "replied", "answered", "failed"}, previous)
	}
	return isHTTPVersion(before) || (isLikely && isAfterURL(before))
}

// isAfterURL reports whether a text ends as in "POST https://bank.example/*: ".
func isAfterURL(text string) bool {
	text, hasColon := strings.CutSuffix(text, ": ")
	return hasColon && strings.Contains(text[strings.LastIndexByte(text, ' ')+1:], "://")
}

// isHTTPVersion reports whether a text ends as in "HTTP/1.1 ".
func isHTTPVersion(text string) bool {
	return strings.HasSuffix(text, " ") && strings.HasSuffix(strings.TrimRight(text[:len(text)-1], digits+"."), "HTTP/")
}

// isCount reports whether the text after a number goes on with a unit or with decimals.
func isCount(rest string) bool {
	if len(rest) < 2 {
		return false
	}
	next := rest[1 : 1+wordLen(rest[1:])]
	switch {
	case next == "":
		return false
	case rest[0] != ' ':
		return isNumber(next)
	}
	isReason := next != strings.ToLower(next) && next != strings.ToUpper(next) // as in 404 Not Found, but not in 404 EUR
	return !isReason && !slices.Contains(prepositions, next)
}

var prepositions = strings.Fields("after and at for from in on to when while with")

// isErrorCode reports whether a word is plainly the code of an error of a database, a process or an API.
func isErrorCode(before, word, rest string) bool {
	const longest = 5 // longer ones are references to one failure
	if len(word) > longest {
		return false
	}
	earlier, label := cutLabel(before)
	switch strings.ToLower(label) {
	case "sqlstate", "errno", "errorcode":
		return true
	case "code", "status":
		previous := strings.ToLower(labelOf(earlier))
		return previous == "error" || previous == "exit"
	}
	return label == "Error" && len(word) == 4 && strings.HasPrefix(rest, " (") // MySQL's "Error 1062 (23000)"
}

const smtpCodeLen = 3

// smtpFailures are the reply codes with which mail servers refuse something. It leaves out 500 to 504, which are more
// often statuses of HTTP.
var smtpFailures = strings.Fields("421 432 450 451 452 454 455 521 530 534 535 538 550 551 552 553 554 555 556")

// replyLabels come before the code of a reply, if the text is about mail.
var replyLabels = strings.Fields("answered code error got replied reply responded response returned said smtp status with")

// enhancedStatus matches the code that can follow that of a reply, as in "550 5.1.1" and "550-5.7.26".
var enhancedStatus = regexp.MustCompile(`^[ -]["#]?[45]\.\d{1,3}\.\d{1,3}\b`)

// isSMTPReply reports whether a word plainly begins with the code of a mail server's refusal.
func isSMTPReply(before, word, rest string) bool {
	code, _, _ := strings.Cut(word, "-")
	if !slices.Contains(smtpFailures, code) {
		return false
	}
	if enhancedStatus.MatchString(word[smtpCodeLen:] + rest[:min(len(rest), labelBytes)]) {
		return true
	}
	label := labelOf(strings.TrimSuffix(before, "("))
	if word != code || isIDLabel(label) && !strings.HasSuffix(before, ": ") {
		return false
	}
	recent := strings.ToLower(before[max(len(before)-labelBytes, 0):])
	isAboutMail := strings.Contains(recent, "smtp") || strings.Contains(recent, "mail")
	next, hasText := strings.CutPrefix(rest, " ")
	next = next[:wordLen(next)]
	switch {
	case hasText && strings.EqualFold(next, "mailbox"):
		return true
	case hasText && isUnit(next):
		return false
	case before == "" || strings.HasSuffix(before, ": "): // where package net/textproto puts it
		return hasText || isAboutMail && rest == ""
	}
	return isAboutMail && slices.Contains(replyLabels, strings.ToLower(label))
}

// isUnit reports whether the word after a number makes that a count or an amount, as in "450 rows" and "550 EUR".
func isUnit(word string) bool {
	const longestSymbol = 3
	isPlural := word == strings.ToLower(word) && strings.HasSuffix(word, "s") && !strings.HasSuffix(word, "ss")
	isSymbol := word != "" && len(word) <= longestSymbol && word == strings.ToUpper(word)
	return isPlural || isSymbol || word == "of"
}
