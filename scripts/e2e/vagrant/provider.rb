# A Vagrant provider whose machines are containers with systemd. run.sh installs it as the user's own Vagrantfile, so the project's
# file runs unmodified.

module Namespaces
  Builtin = Vagrant::Action::Builtin

  # Step is the base of the provider's actions.
  class Step
    def initialize(app, env) #: (untyped, Hash[Symbol, untyped]) -> void
      @app = app
      @machine = env[:machine]
    end

    private

    def networks(kind) #: (Symbol) -> Array[Hash[Symbol, untyped]]
      @machine.config.vm.networks.filter_map { |type, options| options if type == kind && !options[:disabled] }
    end

    def script(verb, *arguments) #: (String, *String) -> void
      system(ENV.fetch("USHER_TEST_SCRIPT"), verb, @machine.name.to_s, *arguments, exception: true)
    end
  end

  class Boot < Step
    def call(env) #: (Hash[Symbol, untyped]) -> void
      @machine.id ||= @machine.name.to_s
      doors = networks(:forwarded_port).reject { |port| port[:id] == "ssh" }.map { |port| "#{port[:host]}:#{port[:guest]}" }
      script("--start", @machine.box.directory.join("root.tar").to_s, "#{@machine.provider.ssh_info[:port]}:22", *doors)
      @app.call(env)
    end
  end

  class Network < Step
    def call(env) #: (Hash[Symbol, untyped]) -> void
      @app.call(env)
      interfaces = networks(:private_network).map { |n| { type: :static, ip: n[:ip], netmask: "255.255.255.0", interface: 1 } }
      @machine.guest.capability(:configure_networks, interfaces)

      # Vagrant sometimes leaves this lock behind after a boot. Here it always does.
      begin
        @machine.env.machine_index.get(@machine.index_uuid)
      rescue Vagrant::Errors::MachineLocked
        nil # it has done so by itself
      end
    end
  end

  class PowerOff < Step
    def call(env) #: (Hash[Symbol, untyped]) -> void
      script("--stop")
      @app.call(env)
    end
  end

  class Delete < Step
    def call(env) #: (Hash[Symbol, untyped]) -> void
      script("--delete")
      @machine.id = nil
      @app.call(env)
    end
  end

  class Provider < Vagrant.plugin("2", :provider)
    def initialize(machine) #: (Vagrant::Machine) -> void
      super
      @machine = machine
    end

    def state #: () -> Vagrant::MachineState
      id = system(ENV.fetch("USHER_TEST_SCRIPT"), "--running", @machine.name.to_s) ? :running : :poweroff
      id = :not_created unless @machine.id
      Vagrant::MachineState.new(id, id.to_s, id.to_s)
    end

    def ssh_info #: () -> Hash[Symbol, untyped]
      { host: "127.0.0.1", port: 2200 + @machine.name[/\d+/].to_i }
    end

    # Like VirtualBox's, the action up fetches the box only for a new machine, and also runs the provisioners of one that is running.
    def action(name) #: (Symbol) -> Vagrant::Action::Builder
      running = state.id == :running
      boot = running ? [] : [Builtin::HandleForwardedPortCollisions, Network, Builtin::SetHostname, Boot, Builtin::WaitForCommunicator]
      box = @machine.id ? Builtin::BoxCheckOutdated : Builtin::HandleBox
      steps = {
        up: [box, Builtin::ConfigValidate, Builtin::Provision, *boot], provision: [Builtin::Provision], ssh_run: [Builtin::SSHRun],
        ssh: [Builtin::SSHExec],
        halt: running ? [[Builtin::GracefulHalt, :poweroff, :running], PowerOff] : [], destroy: [PowerOff, Delete]
      }.fetch(name)
      Vagrant::Action::Builder.new.tap { |builder| steps.each { |step| builder.use(*step) } }
    end
  end

  class Plugin < Vagrant.plugin("2")
    name "namespaces"
    provider(:namespaces, parallel: true) { Provider }
  end
end
