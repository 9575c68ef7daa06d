package command

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestEachCommandIsInOneSectionOfTheHelp(t *testing.T) {
	var all, listed []string
	for _, one := range commands {
		all = append(all, one.name)
	}
	for _, task := range tasks {
		listed = append(listed, task.commands...)
	}
	assert.ElementsMatch(t, all, listed)
}
