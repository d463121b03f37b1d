# An usher cluster on three AlmaLinux 9 machines, with the documents, portal and task of usher demo.
#
#   vagrant up      ends by printing what to try; after a failure or a change to the code, run it again
#
# For another box, set USHER_BOX to its name, and USHER_BOX_URL to its catalog or file. Machines that exist keep their box.
#
# This host needs Go 1.27 or later. The guests have no Go, so the binary is built here, for their architecture.
# The binary, the scripts and the join token are uploaded over SSH, so the provider does not need to support shared
# folders.

require "json"
require "socket"
require "tempfile"

# Vagrant 2.4 is the first that picks a box for an Arm host. On a Mac, older ones run emulated and cannot tell that they are on one.
Vagrant.require_version(RUBY_PLATFORM.match?(/arm|aarch64|darwin/) ? ">= 2.4.0" : ">= 2.3.0")

ENV["VAGRANT_NO_PARALLEL"] = "yes" # each machine looks at the others to find the cluster

module Usher
  # setting returns an environment variable, or the default if it is unset or empty.
  def self.setting(name, default) #: (String, String) -> String
    ENV[name].to_s.empty? ? default : ENV[name]
  end

  # HashiCorp has announced the end of its registry of boxes, and Debian has no catalog of its own.
  CATALOG ||= "https://vagrant.almalinux.org"
  BOX ||= setting("USHER_BOX", "almalinux/9") # version 10 needs a CPU with AVX2
  BOX_URL ||= setting("USHER_BOX_URL", "#{CATALOG}/#{BOX}")

  # This must not be the provider's default network, in which all machines have the same address.
  NETWORK ||= "192.168.56"
  NODES ||= (1..3).to_h { |n| ["n#{n}", "#{NETWORK}.#{10 + n}"] }.freeze
  DOOR ||= 8080 # No port is forwarded to it, because the host may be using any of its own.
  CONSOLE ||= 14748
  FIRST ||= NODES.keys.first
  INBOX ||= "/home/vagrant/usher" # mode 0700
  PROVISION ||= "#{INBOX}/provision.sh --timeout 300" # three machines can make a laptop very slow
  SOURCE ||= __dir__
  ARCHITECTURES ||= { "x86_64" => "amd64", "aarch64" => "arm64" }.freeze

  # Before 2.4, Vagrant ignores architectures and takes a provider's last box in the catalog, which may be for Arm. Those versions get
  # here only on amd64, so this hides the other boxes from them.
  module OnlyAmd64
    def initialize(version = nil, **) #: (Hash[String, untyped]?, **untyped) -> void
      boxes = version&.fetch("providers", nil)&.select { |box| [nil, "unknown", "amd64"].include?(box["architecture"]) }
      super(version&.merge("providers" => boxes))
    end
  end
  Vagrant::BoxMetadata::Version.prepend(OnlyAmd64) unless Vagrant.version?(">= 2.4.0")

  # listens? reports whether this host can connect to the port.
  def self.listens?(address, port) #: (String, Integer) -> bool
    Socket.tcp(address, port, connect_timeout: 3) { true }
  rescue SystemCallError, IOError
    false
  end

  def self.free_port #: () -> Integer
    TCPServer.open("127.0.0.1", 0) { |server| server.addr[1] }
  end

  class BuildError < Vagrant::Errors::VagrantError
    error_message("usher cannot be built. Go 1.27 or later (https://go.dev/dl) must be on this host's PATH. Then run vagrant up again.")
  end

  class StoppedError < Vagrant::Errors::VagrantError
    error_message("This machine cannot join while others are stopped. Start all of them with vagrant up.")
  end

  class QuorumError < Vagrant::Errors::VagrantError
    error_message("The other nodes have no quorum, so this machine cannot join. Start over with vagrant destroy -f and vagrant up.")
  end

  # Guest runs commands on one machine.
  class Guest
    attr_reader :machine #: Vagrant::Machine

    def initialize(machine) #: (Vagrant::Machine) -> void
      @machine = machine
    end

    def name #: () -> String
      machine.name.to_s
    end

    def running? #: () -> bool
      # machine.state would need a lock, which Vagrant can leave locked when it kills the thread that has watched the boot.
      machine.provider.state.id == :running
    end

    def installed? #: () -> bool
      machine.communicate.test("test -e #{INBOX}/installed")
    end

    def node? #: () -> bool
      machine.communicate.test("sudo test -e /var/lib/usher/node.crt")
    end

    # run shows a command's output.
    def run(command) #: (String) -> void
      machine.communicate.sudo(command) { |_, data| machine.ui.detail(data.rstrip) }
    end

    # output returns a command's output.
    def output(command) #: (String) -> String
      text = +""
      machine.communicate.sudo(command) { |stream, data| text << data if stream == :stdout }
      text.strip
    end
  end

  # Provisioner installs usher on its machine, and then completes whatever the cluster lacks. It decides only by what it finds on the
  # machines, so it can be interrupted and repeated.
  class Provisioner < Vagrant.plugin("2", :provisioner)
    def provision #: () -> void
      install(Guest.new(machine))
      created = machine.env.active_machines.map { |name, provider| Guest.new(machine.env.machine(name, provider)) }.sort_by(&:name)
      running, stopped = created.partition(&:running?)
      nodes, fresh = running.select(&:installed?).partition(&:node?)
      if stopped.any? && nodes.size < 2
        # The cluster may be on the stopped machines. Vagrant starts them only after this one, so they will do the rest.
        raise StoppedError if last? && fresh.any?

        return machine.ui.info("the cluster continues when #{stopped.map(&:name).join(' or ')} is running")
      end
      fresh.each do |guest|
        nodes.empty? ? guest.run("#{PROVISION} first") : join(guest, nodes.first)
        nodes << guest
      end
      finish(nodes) if last?
    end

    private

    # last? reports whether this is the last machine that the vagrant command handles.
    def last? #: () -> bool
      machine.name.to_s == ((ARGV & NODES.keys).last || NODES.keys.last)
    end

    def install(guest) #: (Guest) -> void
      binary = build(ARCHITECTURES.fetch(guest.output("uname -m")))
      machine.communicate.execute("rm -rf #{INBOX} && install -d -m 0700 #{INBOX}")
      machine.communicate.upload(binary, "#{INBOX}/usher")
      %w[install.sh provision.sh lib.sh usher.service usher-apps.service needrestart.conf].each do |name|
        machine.communicate.upload(File.join(SOURCE, "scripts", name), "#{INBOX}/#{name}")
      end
      guest.output(<<~SHELL)
        set -e
        chmod 0755 #{INBOX}/*.sh
        #{INBOX}/install.sh #{INBOX}/usher --name #{guest.name} --advertise #{NETWORK}.0/24 --engine builtin --documents library:documents
        case $(readlink "/proc/$(systemctl show --value --property MainPID usher)/exe") in
          *"(deleted)") systemctl restart usher ;; # the agent still runs the previous binary
        esac
        if [ -e /var/lib/usher/node.crt ]; then systemctl enable --now --no-block usher; fi
        touch #{INBOX}/installed
      SHELL
    end

    # build makes the binary for the guest and returns its path on the host.
    def build(architecture) #: (String) -> String
      target = File.join(SOURCE, "out", "usher-linux-#{architecture}")
      environment = { "GOOS" => "linux", "GOARCH" => architecture, "CGO_ENABLED" => "0" }
      command = ["go", "build", "-trimpath", "-ldflags=-s -w", "-o", target, "./cmd/usher"]
      machine.ui.info("building usher for linux/#{architecture}")
      raise BuildError unless system(environment, *command, chdir: SOURCE)

      target
    end

    # join makes a guest a node, in place of a destroyed one of the same name. The token passes only through this process and a
    # private file, and never appears on a command line.
    def join(guest, member) #: (Guest, Guest) -> void
      raise QuorumError unless member.machine.communicate.test("sudo #{INBOX}/provision.sh wait 1")

      known = JSON.parse(member.output("usher node list --output json"))["items"].any? { |node| node["name"] == guest.name }
      Tempfile.create("usher") do |file| # mode 0600
        file.puts(member.output("#{INBOX}/provision.sh token --ttl 15m #{"--replace #{guest.name}" if known}"))
        file.close
        guest.machine.communicate.upload(file.path, "#{INBOX}/join.token")
      end
      guest.run("(trap 'rm #{INBOX}/join.token' EXIT; #{PROVISION} join #{NODES[member.name]} --token-file #{INBOX}/join.token)")
    end

    def finish(nodes) #: (Array[Guest]) -> void
      nodes.first.output("#{PROVISION} wait #{nodes.size} && usher demo fill")
      machine.env.ui.info(<<~TEXT)

        The cluster is ready. Each of these addresses is a door to the same documents:

          #{nodes.map { |guest| door(guest.name) }.join("\n  ")}

        Next, try these commands:

          vagrant ssh n2 -c 'sudo usher status'
          vagrant ssh n2 -c 'sudo usher members'
          vagrant ssh n1 -c 'usher demo license | sudo usher license apply -'
          vagrant ssh n2 -c 'sudo usher license show'
          vagrant ssh n2 -c 'sudo usher session list'
          vagrant ssh n2 -c 'sudo usher task history reload-sales'
          vagrant ssh n2 -c 'printf "city,people\\nOslo,717710\\n" >cities.csv && sudo usher file put cities.csv documents/'

        Open a document, switch a machine off, and continue at another door. Then bring it back, or replace it:

          vagrant halt -f n1
          vagrant up n1
          vagrant destroy -f n1 && vagrant up

        #{console}
      TEXT
    end

    # door says how this host reaches a machine's portal. A VPN or WSL can hide the private network, but not SSH.
    def door(name) #: (String) -> String
      return "http://#{NODES[name]}:#{DOOR}/usher/" if Usher.listens?(NODES[name], DOOR)

      port = Usher.free_port
      "http://127.0.0.1:#{port}/usher/ while this runs: vagrant ssh #{name} -- -N -L #{port}:127.0.0.1:#{DOOR}"
    end

    # console says how this host reaches the console.
    def console #: () -> String
      steps = "and there sudo usher console. Its link works on this host while that shell is open"
      return "For the console, run vagrant ssh n1, #{steps}." unless Usher.listens?("127.0.0.1", CONSOLE)

      port = Usher.free_port
      "For the console, run vagrant ssh n2 -- -L #{port}:127.0.0.1:#{CONSOLE}, #{steps},\n" \
        "if you change its port to #{port}. This host already uses port #{CONSOLE}."
    end
  end

  class Plugin < Vagrant.plugin("2")
    name "usher"
    provisioner(:usher) { Provisioner }
  end
end

Vagrant.configure("2") do |config|
  config.vm.box = Usher::BOX
  config.vm.box_url = Usher::BOX_URL
  # Vagrant would look in HashiCorp's registry for a URL of the form "a/b", and for updates of a box that came from there.
  config.vm.box_server_url = Usher::CATALOG
  config.vm.box_check_update = false

  config.vm.synced_folder ".", "/vagrant", disabled: true
  # Vagrant marks a machine as provisioned before its provisioners run, and would never complete one that has failed.
  config.vm.provision "usher", type: :usher, run: "always"

  config.trigger.before :up do |trigger|
    trigger.name = "check for Go"
    # In the module's directory, this also fails for a Go that is too old.
    trigger.ruby { raise Usher::BuildError unless system("go", "list", "-m", chdir: Usher::SOURCE, out: File::NULL) }
  end

  Usher::NODES.each do |name, address|
    config.vm.define name, primary: name == Usher::FIRST do |node|
      node.vm.hostname = name
      node.vm.network "private_network", ip: address
      # The console listens on the guest's loopback, which a forwarded port cannot reach, so SSH carries it.
      node.ssh.extra_args = ["-L", "127.0.0.1:#{Usher::CONSOLE}:127.0.0.1:#{Usher::CONSOLE}"] if name == Usher::FIRST
      %w[virtualbox vmware_desktop parallels libvirt].each do |provider|
        node.vm.provider(provider) do |p|
          p.memory = 1024
          p.cpus = 1
        end
      end
    end
  end
end
