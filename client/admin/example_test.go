package admin_test

import (
	"context"
	"log"
	"os/exec"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
)

// Take a snapshot of a disk array while the file systems of three hosts are frozen.
func ExampleClient_Freeze() {
	c, err := admin.New(admin.Options{Addrs: []string{"lock1", "lock2", "lock3"}, KeyFile: "/etc/lockerd/server.key"})
	if err != nil {
		log.Fatal(err)
	}
	order := api.FSFreezeSpec{Mounts: []string{"/data"}}.On("db1", "db2", "db3")
	err = c.Freeze(context.Background(), order, func(ctx context.Context, _ api.OrderInfo) error {
		return exec.CommandContext(ctx, "ssh", "array", "snapshot", "vol7").Run()
	})
	if err != nil {
		log.Fatal("do not use the snapshot: ", err)
	}
}
