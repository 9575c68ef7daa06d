package sqlitedb

import (
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"unsafe"

	"modernc.org/libc"
	lib "modernc.org/sqlite/lib"
)

// findOtherCopy looks for descriptors of a database that our copy of SQLite does not have. It does not open the file.
func findOtherCopy(path string) openBy {
	var file syscall.Stat_t
	if syscall.Stat(path, &file) != nil {
		return byNoOtherCopy
	}
	if found := findDescriptors(path); len(found.database)+len(found.shm) == 0 {
		return byNoOtherCopy
	}
	by := byNoOtherCopy
	withOwnInode(&file, func(own *lib.TunixInodeInfo) {
		ownShm := -1
		if own != nil && own.FpShmNode != 0 {
			ownShm = int(structAt[lib.TunixShmNode](own.FpShmNode).FhShm)
		}
		switch found := findDescriptors(path); {
		case slices.ContainsFunc(found.shm, func(fd int) bool { return fd != ownShm }):
			by = byOtherCopy
		case own == nil && len(found.database) > 0:
			by = byUnknown
		}
	})
	return by
}

// hasSeveralCopies is for a database that our copy has open in WAL mode. All its connections share one descriptor of
// the -shm file.
func hasSeveralCopies(path string) bool { return len(findDescriptors(path).shm) > 1 }

// descriptors are those that a copy of SQLite has opened.
type descriptors struct{ database, shm []int }

// findDescriptors returns none if /proc can't be read.
func findDescriptors(path string) (found descriptors) {
	entries, _ := os.ReadDir("/proc/self/fd")
	for _, entry := range entries {
		target, _ := os.Readlink("/proc/self/fd/" + entry.Name()) // it may be closed by now
		isShm := target == path+"-shm"
		if !isShm && target != path {
			continue
		}
		fd, err := strconv.Atoi(entry.Name())
		switch {
		case err != nil || !isOfSQLite(entry.Name()):
		case isShm:
			found.shm = append(found.shm, fd)
		default:
			found.database = append(found.database, fd)
		}
	}
	return found
}

// isOfSQLite tells a descriptor of SQLite from one that only created the file, or copies it: it holds a lock, or was
// opened for writing with O_NOFOLLOW, as SQLite does and os.OpenFile does not.
func isOfSQLite(fd string) bool {
	info, _ := os.ReadFile("/proc/self/fdinfo/" + fd) //nolint:gosec // a number from that folder
	for line := range strings.Lines(string(info)) {
		name, value, _ := strings.Cut(line, ":")
		flags, _ := strconv.ParseInt(strings.TrimSpace(value), 8, 64)
		isLikeSQLite := name == "flags" && flags&syscall.O_NOFOLLOW != 0 && flags&syscall.O_ACCMODE == syscall.O_RDWR
		isRecordLock := name == "lock" && !strings.Contains(value, "FLOCK")
		if isLikeSQLite || isRecordLock {
			return true
		}
	}
	return false
}

// withOwnInode calls f with what our copy of SQLite knows of a file, or with nil if it does not have the file open. While f
// runs, that copy closes no database, and opens no -shm file. If SQLite can't be asked, f is not called.
//
// SQLite has no function for this. It keeps a list of its open files, and a connection to any file leads into that list.
func withOwnInode(file *syscall.Stat_t, f func(own *lib.TunixInodeInfo)) {
	tls := libc.NewTLS()
	defer tls.Close()
	name, err := libc.CString(os.DevNull)
	if err != nil {
		return
	}
	defer libc.Xfree(tls, name)
	if !isUnixVFS(tls) {
		return
	}
	const pointerBytes = int(unsafe.Sizeof(uintptr(0)))
	result := tls.Alloc(pointerBytes)
	defer tls.Free(pointerBytes)

	code := lib.Xsqlite3_open_v2(tls, name, result, lib.SQLITE_OPEN_READONLY, 0)
	conn := *structAt[uintptr](result)
	defer lib.Xsqlite3_close_v2(tls, conn) // also after a failure
	if code != lib.SQLITE_OK || lib.Xsqlite3_file_control(tls, conn, 0, lib.SQLITE_FCNTL_FILE_POINTER, result) != lib.SQLITE_OK {
		return
	}
	opened := structAt[lib.TunixFile](*structAt[uintptr](result))
	if opened.FpInode == 0 {
		return
	}

	list := lib.Xsqlite3_mutex_alloc(tls, lib.SQLITE_MUTEX_STATIC_VFS1)
	lib.Xsqlite3_mutex_enter(tls, list)
	defer lib.Xsqlite3_mutex_leave(tls, list)
	f(findInode(opened.FpInode, file))
}

// isUnixVFS reports whether connections use SQLite's own files, and not a VFS that the program has made the default.
func isUnixVFS(tls *libc.TLS) bool {
	return libc.GoString(structAt[lib.Tsqlite3_vfs](lib.Xsqlite3_vfs_find(tls, 0)).FzName) == "unix"
}

// findInode searches the list that has the entry at this address.
func findInode(at uintptr, file *syscall.Stat_t) *lib.TunixInodeInfo {
	for structAt[lib.TunixInodeInfo](at).FpPrev != 0 {
		at = structAt[lib.TunixInodeInfo](at).FpPrev
	}
	for at != 0 {
		inode := structAt[lib.TunixInodeInfo](at)
		if uint64(inode.FfileId.Fdev) == uint64(file.Dev) && inode.FfileId.Fino == file.Ino { //nolint:unconvert // the types differ between processors
			return inode
		}
		at = inode.FpNext
	}
	return nil
}

// structAt returns a value in SQLite's memory.
func structAt[T any](address uintptr) *T {
	return (*T)(unsafe.Pointer(&libc.GoBytes(address, 1)[0]))
}
