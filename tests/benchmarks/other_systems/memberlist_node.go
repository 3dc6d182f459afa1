// One member of HashiCorp's memberlist, with its defaults for a LAN, on loopback.
//
// Arguments: its port, the first member's port, and the number of members.
// It prints one line once it knows them all, and then runs until it is killed.
package main

import (
	"fmt"
	"io"
	"os"
	"strconv"
	"time"

	"github.com/hashicorp/memberlist"
)

func main() {
	port, _ := strconv.Atoi(os.Args[1])
	count, _ := strconv.Atoi(os.Args[3])
	config := memberlist.DefaultLANConfig()
	config.Name, config.BindAddr, config.BindPort = os.Args[1], "127.0.0.1", port
	config.AdvertisePort, config.LogOutput = port, io.Discard
	members, err := memberlist.Create(config)
	if err != nil {
		panic(err)
	}
	for {
		if _, err := members.Join([]string{"127.0.0.1:" + os.Args[2]}); err == nil {
			break
		}
		time.Sleep(20 * time.Millisecond)
	}
	for members.NumMembers() < count {
		time.Sleep(20 * time.Millisecond)
	}
	fmt.Println("ready")
	select {}
}
