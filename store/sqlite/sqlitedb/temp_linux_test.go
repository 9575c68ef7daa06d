package sqlitedb_test

import (
	"context"
	"database/sql"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/countersign/countersign/store/sqlite/sqlitedb"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	defaultTempStore = 0
	memoryTempStore  = 2
)

func TestTempStoreStaysWithAFolder(t *testing.T) {
	checkTempStore(t, t.TempDir(), defaultTempStore)
}

// The test runs itself in an empty image, whose only writable folder is /data. In a user namespace, that needs no root.
func TestTempStoreIsInMemoryWithoutAFolder(t *testing.T) {
	const imageVariable, capSysChroot = "COUNTERSIGN_TEST_IMAGE", 18
	if image := os.Getenv(imageVariable); image != "" {
		require.NoError(t, syscall.Chroot(image))
		require.NoError(t, syscall.Chdir("/"))
		checkTempStore(t, "/data", memoryTempStore)
		if !t.Failed() {
			syscall.Exit(0) // package testing can't write its coverage here
		}
		return
	}
	image := t.TempDir()
	require.NoError(t, os.Mkdir(filepath.Join(image, "data"), 0o700))
	require.NoError(t, syscall.Chmod(image, 0o500))
	defer func() { assert.NoError(t, syscall.Chmod(image, 0o700)) }()
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	child.Env = []string{imageVariable + "=" + image}
	child.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER,
		UidMappings: []syscall.SysProcIDMap{{ContainerID: 1000, HostID: os.Geteuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{ContainerID: 1000, HostID: os.Getegid(), Size: 1}},
		AmbientCaps: []uintptr{capSysChroot},
	}
	out, err := child.CombinedOutput()
	if child.ProcessState == nil {
		t.Skip("this system allows no user namespace: ", err)
	}
	require.NoError(t, err, "%s", out)
}

func checkTempStore(t *testing.T, folder string, want int) {
	tempStore := func(db interface{ QueryRow(string, ...any) *sql.Row }) (setting int) {
		require.NoError(t, db.QueryRow("PRAGMA temp_store").Scan(&setting))
		return setting
	}
	const spill = "CREATE TEMP TABLE large AS SELECT zeroblob(3000000)"
	path := filepath.Join(folder, "shop.db")
	opened, err := sqlitedb.Open(t.Context(), path, nil)
	require.NoError(t, err)
	defer opened.Close()
	readOnly, err := sqlitedb.Open(t.Context(), path+"?mode=ro", nil)
	require.NoError(t, err)
	defer readOnly.Close()
	callers, err := sql.Open("sqlite", path)
	require.NoError(t, err)
	defer callers.Close()
	onCallers, err := sqlitedb.New(t.Context(), callers, nil)
	require.NoError(t, err)

	for _, s := range []*sqlitedb.Store{opened, onCallers} {
		require.NoError(t, s.InTx(t.Context(), func(_ context.Context, tx *sqlitedb.Tx) error {
			assert.Equal(t, want, tempStore(tx.SQL))
			_, err := tx.SQL.Exec(spill)
			return err
		}))
	}
	assert.Equal(t, want, tempStore(opened.DB()))
	assert.Equal(t, want, tempStore(readOnly.DB()))
	require.NoError(t, onCallers.Close())
	assert.Equal(t, defaultTempStore, tempStore(callers), "the caller's connections keep their settings")
}
