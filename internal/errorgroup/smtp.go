package errorgroup

import (
	"regexp"
	"slices"
	"strings"
)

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
