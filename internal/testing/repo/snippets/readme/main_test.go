package main

import (
	"log"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// outputOfRun runs the program, and returns what it has logged.
func outputOfRun() string {
	var logged strings.Builder
	defer log.SetOutput(log.Writer())
	defer log.SetFlags(log.Flags())
	log.SetOutput(&logged)
	log.SetFlags(0)
	main()
	return logged.String()
}

func TestSecondRunGetsTheAnswerAndSendsNoInvoice(t *testing.T) {
	t.Chdir(t.TempDir())
	assert.Equal(t, "confirmed <nil>\ninvoice for order-42\n<nil>\n", outputOfRun())
	assert.Equal(t, "confirmed <nil>\n<nil>\n", outputOfRun())
}
