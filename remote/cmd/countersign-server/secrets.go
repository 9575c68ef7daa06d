package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"

	"github.com/countersign/countersign/internal/backend/builtin"
)

const notShown = "(not shown)"

var (
	hasExtension = regexp.MustCompile(`\.[a-z][a-z0-9]{1,6}$`).MatchString
	hasPort      = regexp.MustCompile(`:\d{1,5}$`).MatchString
)

// hideSecrets returns a message without the arguments that can be a connection string, a token or a key. People put those in the wrong
// place, and the message goes to a log.
func hideSecrets(message string, args []string) string {
	message = builtin.HideArguments(message, args)
	for _, arg := range args {
		words := []string{arg}
		if strings.HasPrefix(arg, "-") { // package flag quotes the name or the value
			name, value, _ := strings.Cut(strings.TrimLeft(arg, "-"), "=")
			words = []string{value, arg, name}
		}
		for _, word := range words {
			if mayBeSecret(word) {
				message = strings.NewReplacer(strconv.Quote(word), notShown, word, notShown).Replace(message)
			}
		}
	}
	return message
}

// mayBeSecret reports whether a word is long enough for a token, and is neither an address nor a path.
func mayBeSecret(word string) bool {
	if len(word) < shortestToken || hasExtension(word) || hasPort(word) || exists(word) {
		return false
	}
	folder := filepath.Dir(word)
	isInFolder := filepath.Dir(folder) != folder && exists(folder) // a token can have a slash, also at its beginning
	return !isInFolder
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}
