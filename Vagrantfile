# An usher cluster on three Debian 12 machines.
#
#   vagrant up
#   open http://127.0.0.1:8081/ (or 8082, 8083: each is a door to the same cluster)
#   vagrant ssh n2 -c "sudo usher status"
#   vagrant ssh n1      then "sudo usher console" prints a link that works on this host while that shell is open
#
# This host needs Go 1.26. Debian 12 has an older version, so the binary is built here, for the guests' architecture.
# The binary, the scripts and the join token are uploaded over SSH, so the provider does not need to support shared
# folders.

require "tempfile"

Vagrant.require_version ">= 2.4.0" # the first version that picks a box for the host's architecture

ENV["VAGRANT_NO_PARALLEL"] = "yes" # the first machine gives the others their tokens

module Usher
  # This must not be the provider's default network, in which all machines have the same address.
  NETWORK ||= "192.168.56"
  NODES ||= (1..3).to_h { |n| ["n#{n}", "#{NETWORK}.#{10 + n}"] }.freeze
  FIRST ||= NODES.keys.first
  INBOX ||= "/home/vagrant/usher" # mode 0700
  SOURCE ||= __dir__
  ARCHITECTURES ||= { "x86_64" => "amd64", "aarch64" => "arm64" }.freeze

  class BuildError < Vagrant::Errors::VagrantError
    error_message("usher was not built: see above. Go 1.26 or later (https://go.dev/dl) must be on this host's PATH.")
  end

  # Upload copies everything that provisioning needs to INBOX on the guest.
  class Upload < Vagrant.plugin("2", :provisioner)
    def provision
      machine.communicate.execute("rm -rf #{INBOX} && install -d -m 0700 #{INBOX}")
      machine.communicate.upload(build, "#{INBOX}/usher")
      %w[install.sh provision.sh lib.sh usher.service usher-apps.service].each do |name|
        machine.communicate.upload(File.join(SOURCE, "scripts", name), "#{INBOX}/#{name}")
      end
      machine.communicate.execute("chmod 0755 #{INBOX}/*.sh")
      upload_token unless machine.name.to_s == FIRST || node?
    end

    private

    # build makes the binary for the guest and returns its path on the host.
    def build
      architecture = ARCHITECTURES.fetch(output_of(machine, "uname -m"))
      target = File.join(SOURCE, "out", "usher-linux-#{architecture}")
      environment = { "GOOS" => "linux", "GOARCH" => architecture, "CGO_ENABLED" => "0" }
      command = ["go", "build", "-trimpath", "-ldflags=-s -w", "-o", target, "./cmd/usher"]
      machine.ui.info("building usher for linux/#{architecture}")
      raise BuildError unless system(environment, *command, chdir: SOURCE)

      target
    end

    def node?
      machine.communicate.test("sudo test -e /var/lib/usher/node.crt")
    end

    # upload_token gets a single-use join token from the first machine and uploads it. The token passes only through
    # this process and a private file, and never appears on a command line.
    def upload_token
      token = first_token
      Tempfile.create("usher") do |file| # mode 0600
        file.write(token, "\n")
        file.close
        machine.communicate.upload(file.path, "#{INBOX}/join.token")
      end
    end

    def first_token
      first = machine.env.machine(FIRST.to_sym, machine.provider_name)
      output_of(first, "sudo #{INBOX}/provision.sh token --uses 1 --ttl 15m")
    rescue Vagrant::Errors::VagrantError
      machine.ui.error("cannot get a join token from #{FIRST}: start it first with vagrant up #{FIRST}")
      raise
    end

    # output_of runs a command on a guest and returns its output.
    def output_of(guest, command)
      text = +""
      guest.communicate.execute(command) { |stream, data| text << data if stream == :stdout }
      text.strip
    end
  end

  class Plugin < Vagrant.plugin("2")
    name "usher"
    provisioner(:usher_hand_over) { Upload }
  end
end

Vagrant.configure("2") do |config|
  config.vm.box = "bento/debian-12" # for amd64 and arm64
  config.vm.synced_folder ".", "/vagrant", disabled: true

  Usher::NODES.each_with_index do |(name, address), index|
    config.vm.define name, primary: name == Usher::FIRST do |node|
      node.vm.hostname = name
      node.vm.network "private_network", ip: address
      node.vm.network "forwarded_port", guest: 8080, host: 8081 + index, host_ip: "127.0.0.1"
      # The console listens on the guest's loopback, which a forwarded port cannot reach, so SSH carries it.
      node.ssh.extra_args = ["-L", "127.0.0.1:14748:127.0.0.1:14748"] if name == Usher::FIRST
      node.vm.provider("libvirt") { |_, override| override.vm.box = "debian/bookworm64" }
      %w[virtualbox vmware_desktop parallels libvirt].each do |provider|
        node.vm.provider(provider) do |p|
          p.memory = 512
          p.cpus = 1
        end
      end

      node.vm.provision "hand over", type: :usher_hand_over
      node.vm.provision "install", type: "shell", args: [Usher::INBOX, name, Usher::NETWORK], inline: <<~SHELL
        "$1/install.sh" "$1/usher" --name "$2" --advertise "$3.0/24" \
          --engine builtin --documents /srv/usher/documents --demo-documents
      SHELL
      if name == Usher::FIRST
        node.vm.provision "first", type: "shell", args: [Usher::INBOX], inline: '"$1/provision.sh" first'
      else
        node.vm.provision "join", type: "shell", args: [Usher::INBOX, Usher::NODES[Usher::FIRST], (index + 1).to_s], inline: <<~SHELL
          token=$1/join.token
          trap 'rm -f "$token"' EXIT
          "$1/provision.sh" join "$2" --token-file "$token" --nodes "$3"
        SHELL
      end
    end
  end
end
