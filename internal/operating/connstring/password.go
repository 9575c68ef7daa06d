package connstring

import (
	"encoding/json"
	"net/url"
	"regexp"
	"slices"
	"strings"
)

var (
	// hasPasswordBeforeNetwork matches MySQL's user:password@tcp(host).
	hasPasswordBeforeNetwork = regexp.MustCompile(`(?s):.*@\w+\(`).MatchString
	// hasPasswordBeforePath matches user:password@host/database, but not mailto:ann@example.com.
	hasPasswordBeforePath = regexp.MustCompile(`:\S*@[\w.:-]*/`).MatchString

	scheme        = regexp.MustCompile(`^[\w+:]+://`)
	secretSetting = regexp.MustCompile(`(?i)(pass|pwd|secret|token|key)\w*\s*=`)
	nextSetting   = regexp.MustCompile(`[\s;&]+\w+\s*=`)
	word          = regexp.MustCompile(`[\pL\pN]+`)
)

// HasPassword reports whether a text has a connection string of any database with a password. It is stricter than [Is], because
// the text can be an id or a sentence.
func HasPassword(text string) bool {
	isSettings := startsWithSetting(text) && HasPasswordSetting(text)
	return isSettings || HasPasswordInURL(text) || hasPasswordBeforeNetwork(text) || hasPasswordBeforePath(text)
}

// HidePassword returns a message without the password of a connection string whose format is not known. The words of keep stay.
//
// A driver that misreads the string quotes only a part of the password, such as what comes before a slash, and it may have decoded
// it or changed its case. So each run of letters and digits is hidden by itself. Longer words that contain one stay: hiding the
// password "a" in all of them would leave no message, and the gaps would show what it is.
func HidePassword(message, name, keep string) string {
	const mask = "***"
	var secrets []string
	for _, password := range passwordsIn(name) {
		decoded, _ := url.PathUnescape(password) // "" if it is not encoded correctly
		for _, form := range []string{password, decoded} {
			if hasSymbols := word.FindString(form) != form; hasSymbols && len(form) > len(mask) {
				message = strings.ReplaceAll(message, form, mask)
			}
			secrets = append(secrets, wordsOf(form)...)
		}
	}
	kept := wordsOf(keep)
	return word.ReplaceAllStringFunc(message, func(found string) string {
		if lower := strings.ToLower(found); slices.Contains(secrets, lower) && !slices.Contains(kept, lower) {
			return mask
		}
		return found
	})
}

func wordsOf(text string) []string { return word.FindAllString(strings.ToLower(text), -1) }

// passwordsIn returns the parts of a connection string that can be a password. In doubt, it returns too much.
func passwordsIn(name string) (found []string) {
	if at := strings.LastIndex(name, "@"); at >= 0 {
		userInfo := scheme.ReplaceAllString(name[:at], "")
		if separator := strings.IndexAny(userInfo, ":/"); separator >= 0 { // Oracle has user/password@host
			found = append(found, userInfo[separator+1:])
		} else if scheme.MatchString(name) { // a token can stand in place of the user
			found = append(found, userInfo)
		}
	}
	for _, setting := range secretSetting.FindAllStringIndex(name, -1) {
		found = append(found, valueOfSetting(strings.TrimSpace(name[setting[1]:])))
	}
	for _, member := range passwordInJSON.FindAllStringIndex(name, -1) {
		found = append(found, valueOfMember(name[member[1]:]))
	}
	return found
}

// valueOfMember returns the JSON string at the beginning of rest. If there is none, it returns all of rest.
func valueOfMember(rest string) string {
	var value string
	if json.NewDecoder(strings.NewReader(rest)).Decode(&value) != nil {
		return rest
	}
	return value
}

// valueOfSetting returns the value at the beginning of rest. It ends at the next setting that is outside of its quotes.
func valueOfSetting(rest string) string {
	quoted := 0
	if strings.IndexAny(rest, `'"{`) == 0 {
		quoted = max(strings.LastIndexAny(rest, `'"}`), 0)
	}
	if next := nextSetting.FindStringIndex(rest[quoted:]); next != nil {
		return rest[:quoted+next[0]]
	}
	return rest
}
