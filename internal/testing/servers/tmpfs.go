package servers

import (
	"errors"
	"os"
)

const memoryFolder = "/dev/shm"

// withTempInMemory calls body with TMPDIR set to a new folder in memory, and removes the folder
// afterwards. Tests kill processes, never the machine, so their files need no disk. If the user has
// set TMPDIR, or there is no room, it only calls body.
func withTempInMemory(body func() error) (err error) {
	if os.Getenv("TMPDIR") != "" || !hasRoomInMemory() {
		return body()
	}
	folder, err := os.MkdirTemp(memoryFolder, "countersign-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.Unsetenv("TMPDIR"), os.RemoveAll(folder)) }()
	// Postgres can run under another account, which must pass through the folder.
	if err := os.Chmod(folder, 0o755); err != nil {
		return err
	}
	if err := os.Setenv("TMPDIR", folder); err != nil {
		return err
	}
	return body()
}
