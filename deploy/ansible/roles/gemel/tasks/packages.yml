---
# Installed packages stay as they are: `gemel cluster upgrade` upgrades one member at a time.
- name: Add the repository
  when: gemel_repository | length > 0
  block:
    - name: Trust its key
      ansible.builtin.copy:
        src: "{{ gemel_repository_key }}"
        dest: /etc/apt/keyrings/gemel.asc
        mode: "0644"

    - name: Name it to apt
      ansible.builtin.copy:
        content: "deb [signed-by=/etc/apt/keyrings/gemel.asc] {{ gemel_repository }} ./\n"
        dest: /etc/apt/sources.list.d/gemel.list
        mode: "0644"

- name: Install from a repository
  ansible.builtin.apt:
    name: "{{ gemel_package }}"
    update_cache: "{{ gemel_member.is_new }}"
  when: gemel_package_folder | length == 0 and not (ansible_check_mode and gemel_member.is_new)

- name: Install from files
  when: gemel_package_folder | length > 0 and gemel_member.is_new and not ansible_check_mode
  block:
    - name: Copy the packages
      ansible.builtin.copy:
        src: "{{ gemel_files[0] if gemel_files | length == 1 else undef('gemel_package_folder must have one package ' ~ item) }}"
        dest: /var/cache/apt/archives/{{ item }}.deb
        mode: "0644"
      vars:
        gemel_files: "{{ query('fileglob', gemel_package_folder ~ '/' ~ item ~ '_*.deb') }}"
      loop: [gemel-tools, "{{ gemel_package }}"]

    - name: Install them
      ansible.builtin.apt:
        deb: /var/cache/apt/archives/{{ item }}.deb
      loop: [gemel-tools, "{{ gemel_package }}"]
